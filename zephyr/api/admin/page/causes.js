/**
 * What applications suffer, each cause in plain words: too few copies, a refused command, a huge key, a cache that
 * thrashes, a slow request. The sections further down have the details.
 *
 * A cause has a level, a `title` that names it, and a `text`. The level is "alarm" if the cluster does not serve valid
 * requests, and "tip" if it is no trouble.
 */

import { html } from "./vendor/lit-html.js";
import { shortage } from "./copies.js";
import { hitRatio, present, total } from "./history.js";
import { SIGNS, outside } from "./parts.js";
import { clientOf, isFailure, keyOf, longestPhase, reasonOf, slowOf, troublesOf } from "./requests.js";
import { count, duration, latency, listed, share, size } from "./words.js";

/** How long a request remains a cause. */
const RECENT_S = 60;
/** Causes of one kind; the tables have the others. */
const ALIKE_MAX = 2;
/** A request that takes this long is a cause by itself. */
const SLOW_S = 0.25;
/** A full cache evicts, and that is normal. It thrashes if the hit ratio is below this as well. */
const THRASHING_HIT_RATIO = 0.5;
/** Fewer reads or evictions in a second prove nothing. */
const RATE_MIN = 5;
/** These can be huge although each key is small. */
const OF_MANY_KEYS = new Set("MGET MSET DEL UNLINK EXISTS TOUCH EXEC SUNION SINTER SDIFF".split(" "));
/** Summaries of errors (experience.py). */
const NOT_SUPPORTED = "not supported";
const ABOVE_VALUE_MAX = "value above --value-max";

export function findCauses(known) {
  const { gathered } = known.link;
  const slow = slowOf(gathered).filter((row) => row.age_s < RECENT_S);
  return [
    ...[shortage(known.link)].filter((lack) => lack?.level === "alarm"),
    ...thrashing(gathered?.nodes ?? []),
    ...refusals(gathered),
    ...hugeKeys(slow, known),
    ...slowRequests(slow, known),
    ...evictedMisses(gathered?.misses),
  ];
}

export function isSuffered({ level }) {
  return level === "watch" || level === "alarm";
}

export function causes(found, { link }) {
  const none = link.gathered ? "No refused, slow or huge request was seen in the last minute." : "Asking the nodes …";
  const line = ({ level, title, text }) =>
    html`<li class=${level}>
      <span class="sign" aria-hidden="true">${SIGNS[level]}</span>
      <p><b>${title}.</b> ${text}</p>
    </li>`;
  return html`<section class="panel causes">
    <h2>What affects applications</h2>
    <ul>
      ${found.length ? found.map(line) : html`<li class="none quiet">${none}</li>`}
    </ul>
  </section>`;
}

/** Owners evict, but hits are counted where the client asks. So any node's clients may be those that miss. */
function thrashing(nodes) {
  const loads = nodes.map(({ id, info }) => ({ id, info, now: present(info) })).filter(({ now }) => now);
  const evicting = loads.filter(({ now }) => now.evictions >= RATE_MIN);
  const missing = loads.filter(({ now }) => now.misses >= RATE_MIN && hitRatio(now) < THRASHING_HIT_RATIO);
  if (!evicting.length || !missing.length) return [];
  const [ids, sum] = [(some) => listed(some.map(({ id }) => id)), (some) => total(some.map(({ now }) => now))];
  const limit = size(Math.min(...evicting.map(({ info }) => info.bytes_max)));
  const withheld = Math.max(...evicting.map(({ info }) => info.bytes_withheld ?? 0));
  const shrunk = withheld ? ` (${size(withheld)} are withheld, as the process is near its limit)` : "";
  return [
    {
      level: "watch",
      title: `${ids(evicting)} ${evicting.length > 1 ? "thrash" : "thrashes"}`,
      text: html`Memory is full at ${limit}${shrunk}, ${count(sum(evicting).evictions)} entries are evicted each second,
      and only ${share(hitRatio(sum(missing)))} of the reads through ${ids(missing)} hit. Add memory or nodes.`,
    },
  ];
}

/** A full cache misses some evicted keys however well it works, so this is only a tip. */
function evictedMisses(summary) {
  if (!summary?.is_recent || !summary.needs_memory) return [];
  const all = Object.values(summary.causes).reduce((sum, number) => sum + number, 0);
  const text = `${share(summary.causes.evicted / all)} of the last minute's ${count(all)} misses were of evicted keys.`;
  return [{ level: "tip", title: "More memory would help", text }];
}

function refusals(gathered) {
  const recent = troublesOf(gathered).filter((row) => row.recent > 0);
  recent.sort((one, other) => isFailure(other) - isFailure(one));
  const others = recent.length - ALIKE_MAX;
  return recent.slice(0, ALIKE_MAX).map((row, index) => ({
    level: isFailure(row) ? "alarm" : "watch",
    title: refusalTitle(row),
    text: html`${times(row.recent)} in the last minute, last from ${clientOf(row)} at ${row.node}.
    ${row.summary === NOT_SUPPORTED && row.detail ? html`<span class="advice">${outside(row.detail)}.</span>` : ""}
    ${others > 0 && index === ALIKE_MAX - 1 ? `The table below has ${others} more.` : ""}`,
  }));
}

function refusalTitle(row) {
  const command = outside(row.command);
  if (row.reason === "no-keyspace-events") return html`${command} waits for keyspace events, which are never sent`;
  if (row.summary === ABOVE_VALUE_MAX) return html`A value above --value-max was refused (${command})`;
  return row.summary === NOT_SUPPORTED ? html`${command} is not supported` : html`${command} fails: ${reasonOf(row)}`;
}

/** The write of a huge key and its reads are one cause. The command that is sent most often tells it. */
function hugeKeys(slow, known) {
  const large = slow.filter((row) => row.is_large).sort((one, other) => other.count - one.count);
  const isOfOneKey = (row) => row.key && !OF_MANY_KEYS.has(row.command);
  const culprit = (row) => (isOfOneKey(row) ? `${row.database} ${row.key}` : row.command);
  const first = large.filter((row) => row === large.find((other) => culprit(other) === culprit(row)));
  return first.slice(0, ALIKE_MAX).map((row) => {
    const { request_bytes: sent, reply_bytes: read } = row;
    const moved = read < sent ? `sent ${size(sent)}` : `read ${size(read)}`;
    const among = row.key && !isOfOneKey(row) ? html`One of its keys is ${keyOf(row, known)}.` : "";
    return {
      level: "watch",
      title: isOfOneKey(row) ? html`The key ${keyOf(row, known)} is huge` : "A request is huge",
      text: html`${outside(row.command)} ${moved} in ${latency(row.took_s)}, last ${duration(row.age_s)} ago, from
      ${clientOf(row)} at ${row.node}. ${among}`,
    };
  });
}

function slowRequests(slow, known) {
  const row = slow.find((each) => each.took_s >= SLOW_S && !each.is_large);
  if (!row) return [];
  return [
    {
      level: "watch",
      title: html`${outside(row.command)}${row.key ? html` of ${keyOf(row, known)}` : ""} was slow`,
      text: `It took ${latency(row.took_s)} at ${row.node}, mostly ${longestPhase(row)}.`,
    },
  ];
}

function times(number) {
  return number === 1 ? "Once" : `${count(number)} times`;
}
