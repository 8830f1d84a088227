/**
 * The top rows of the tables of refused, huge and slow requests, in words, each with a `title` and a `text`.
 *
 * They have no colour. Whether applications are hurt is for the node's findings to say.
 */

import { html } from "./vendor/lit-html.js";
import { nameOf } from "./names.js";
import { outside } from "./parts.js";
import { clientOf, emptyText, keyOf, longestPhase, reasonOf } from "./requests.js";
import { count, duration, latency, share, size } from "./words.js";

/** How long a request remains a cause. */
const RECENT_S = 60;
/** Causes of one kind; the tables have the others. */
const ALIKE_MAX = 2;
/** A request that takes this long is a cause by itself. */
const SLOW_S = 0.25;
/** These can be huge although each key is small. */
const OF_MANY_KEYS = /^(MGET|MSET|MSETNX|DEL|UNLINK|EXISTS|TOUCH|WATCH|EXEC|EVAL.*|[SZ](UNION|INTER|DIFF).*|\w+ \/(batch|scan))$/;
/** After this time, an error is told in the past tense, as the node's diagnosis no longer counts it. */
const FAILING_S = 10;
/** Summaries of errors (experience.py). */
const NOT_SUPPORTED = "not supported";
const ABOVE_VALUE_MAX = "value above --value-max";

export function causes(known) {
  const { gathered } = known.link;
  const slow = (gathered?.slow ?? []).filter((row) => row.age_s < RECENT_S);
  const found = [
    ...refusals(gathered?.troubles ?? []),
    ...hugeKeys(slow, known),
    ...slowRequests(slow, known),
    ...evictedMisses(gathered?.misses),
  ];
  const none = html`<li class="quiet">${emptyText(known.link, "No refused, slow or huge request was seen.")}</li>`;
  return html`<section class="panel causes">
    <h2>Requests in the last minute</h2>
    <ul>
      ${found.length ? found.map(({ title, text }) => html`<li><b>${title}.</b> ${text}</li>`) : none}
    </ul>
  </section>`;
}

/** A full cache misses some evicted keys however well it works, so only a finding advises more memory. */
function evictedMisses(summary) {
  if (!summary?.is_recent || !summary.needs_memory) return [];
  const all = Object.values(summary.causes).reduce((sum, number) => sum + number, 0);
  const text = `${share(summary.causes.evicted / all)} of the last minute's ${count(all)} misses were of evicted keys.`;
  return [{ title: "Some reads miss evicted keys", text }];
}

function refusals(troubles) {
  const recent = troubles.filter((row) => row.recent > 0);
  const others = recent.length - ALIKE_MAX;
  return recent.slice(0, ALIKE_MAX).map((row, index) => ({
    title: refusalTitle(row),
    text: html`${times(row.recent)} in the last minute, last from ${clientOf(row)} at ${nameOf(row.node)}.
    ${row.summary === NOT_SUPPORTED && row.detail ? html`<span class="advice">${outside(row.detail)}.</span>` : ""}
    ${others > 0 && index === ALIKE_MAX - 1 ? `The table below has ${others} more.` : ""}`,
  }));
}

function refusalTitle(row) {
  const command = outside(row.command);
  if (row.reason === "no-keyspace-events") return html`${command} waits for keyspace events, which are never sent`;
  if (row.summary === ABOVE_VALUE_MAX) return html`A value above <code>--value-max</code> was refused (${command})`;
  if (row.summary === NOT_SUPPORTED) return html`${command} is not supported`;
  return html`${command} ${row.age_s < FAILING_S ? "fails" : "failed"}: ${reasonOf(row)}`;
}

/** The write of a huge key and its reads are one cause. The command that is sent most often tells it. */
function hugeKeys(slow, known) {
  const large = slow.filter((row) => row.is_large).sort((one, other) => other.count - one.count);
  const isOfOneKey = (row) => row.key && !OF_MANY_KEYS.test(row.command);
  const culprit = (row) => (isOfOneKey(row) ? `${row.database} ${row.key}` : row.command);
  const first = large.filter((row) => row === large.find((other) => culprit(other) === culprit(row)));
  return first.slice(0, ALIKE_MAX).map((row) => {
    const { request_bytes: sent, reply_bytes: read } = row;
    const moved = read < sent ? `sent ${size(sent)}` : `read ${size(read)}`;
    const among = row.key && !isOfOneKey(row) ? html`One of its keys is ${keyOf(row, known)}.` : "";
    return {
      title: isOfOneKey(row) ? html`The key ${keyOf(row, known)} is huge` : "A request is huge",
      text: html`${outside(row.command)} ${moved} in ${latency(row.took_s)}, last ${duration(row.age_s)} ago, from
      ${clientOf(row)} at ${nameOf(row.node)}. ${among}`,
    };
  });
}

function slowRequests(slow, known) {
  const row = slow.find((each) => each.took_s >= SLOW_S && !each.is_large);
  if (!row) return [];
  return [
    {
      title: html`${outside(row.command)}${row.key ? html` of ${keyOf(row, known)}` : ""} was slow`,
      text: `It took ${latency(row.took_s)} at ${nameOf(row.node)}, and spent most of that ${longestPhase(row)}.`,
    },
  ];
}

function times(number) {
  return number === 1 ? "Once" : `${count(number)} times`;
}
