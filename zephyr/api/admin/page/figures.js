/** The load and the data of the cluster and of each node, over the last minutes. */

import { html, nothing } from "./vendor/lit-html.js";
import { chart } from "./charts.js";
import { LATENCY_S_MAX, STEP_S, hitRatio, numberAt, p99S, present, total } from "./history.js";
import { nameOf } from "./names.js";
import { head, keyName, named, quiet } from "./parts.js";
import { clock, count, duration, latency, observers, perSecond, share, size } from "./words.js";

const HOT_KEYS_MAX = 5;

/** The columns: the value of a point, its text, and the top of its chart where the values do not decide that. */
const MEASURES = [
  { name: "requests", of: (point) => point.requests, text: perSecond },
  { name: "hit ratio", of: hitRatio, text: share, top: () => 1 },
  {
    name: "p99",
    of: p99S,
    text: (seconds) => (seconds > LATENCY_S_MAX ? `> ${LATENCY_S_MAX} s` : latency(seconds)),
  },
  { name: "memory", of: (point) => point.bytes, text: size, top: (limitBytes) => limitBytes },
  { name: "evictions", of: (point) => point.evictions, text: perSecond },
];
/** The first screen has the chart of the cluster's requests. */
const CARDS = MEASURES.slice(1);

export function figures(known) {
  const { link } = known;
  const stretch = link.history.stretch(link.gathered?.now_unix_ms ?? link.nowUnixMs);
  const rows = observers(link.views, link.gathered).map((node) => ({
    node,
    info: node.info,
    now: present(node.info),
    series: link.history.series(stretch, node.id),
  }));
  const answering = rows.filter((row) => row.info);
  const sum = (name) => answering.reduce((found, row) => found + (row.info[name] ?? 0), 0);
  const cluster = {
    info: { bytes: sum("bytes"), bytes_max: sum("bytes_max") },
    now: total(rows.map((row) => row.now)),
    series: link.history.series(stretch),
  };
  const marks = deaths(link.events.values(), stretch);
  const shown = duration(STEP_S * (stretch.last - stretch.first));
  // The nodes share one scale in each column, so that they can be compared.
  const peaks = MEASURES.map((measure) => Math.max(...rows.map((row) => peak(measure, row))));
  return html`<div class="beside-title">
      ${quiet(`the last ${shown}${marks.length ? "; a vertical line is a death" : ""}`)}
    </div>
    <dl class="cards">${CARDS.map((measure) => card(measure, cluster, marks, stretch))}</dl>
    <div class="scroll" tabindex="0" role="group" aria-labelledby="load-title">
      <table>
        <thead>
          <tr>
            ${head("node")}${MEASURES.map(({ name }) => head(name, "measure"))}${head("items", "number wide")}
            ${head("loop lag", "number wide")}${head("uptime", "number wide")}
          </tr>
        </thead>
        <tbody>
          ${rows.map((row) => nodeRow(row, peaks, known))}
        </tbody>
      </table>
    </div>
    <p class="quiet">
      Requests, hit ratio and p99 are counted at the node that the client asked, and p99 is rounded up. Memory,
      evictions and the ${count(sum("items"))} items count each copy.
      ${sum("bytes_saved") > 0 ? `Compression saves ${size(sum("bytes_saved"))}.` : ""}
    </p>
    ${shed(answering)} ${hotKeys(answering)}`;
}

/** The places of deaths in the charts. */
function deaths(events, { first, last }) {
  const numbers = [...events].filter(({ kind }) => kind === "member-dead").map((entry) => numberAt(entry.at_unix_ms));
  return numbers.filter((number) => number >= first && number <= last).map((number) => number - first);
}

function values(measure, { series }) {
  return series.map((point) => point && measure.of(point));
}

function peak(measure, row) {
  return Math.max(0, ...values(measure, row).map((value) => (value === Infinity ? LATENCY_S_MAX : value)));
}

/** The present value. Only the memory needs no sample of the load. */
function valueNow(measure, { info, now }) {
  const value = measure.name === "memory" ? info.bytes : now && measure.of(now);
  return value === null || value === undefined ? "–" : measure.text(value);
}

function card(measure, cluster, marks, { first, last }) {
  const highest = peak(measure, cluster);
  const top = measure.top?.(cluster.info.bytes_max) ?? highest;
  const scale = measure.name === "memory" ? `of ${size(top)}` : measure.top || !top ? "" : `peak ${measure.text(top)}`;
  const label = `${measure.name} of the cluster, at most ${measure.text(highest)}`;
  return html`<div>
    <dt>${measure.name}</dt>
    <dd>
      <p><b>${valueNow(measure, cluster)}</b> ${quiet(scale)}</p>
      ${chart(values(measure, cluster), { top: Math.max(top, highest), label, kind: "of-all", marks })}
      <p class="times" aria-hidden="true">${[first, last].map((number) => html`<span>${clock(1000 * STEP_S * number).slice(0, 8)}</span>`)}</p>
    </dd>
  </div>`;
}

function nodeRow(row, peaks, known) {
  const { node, info } = row;
  const name = html`<th scope="row">${named(node.id, known)}</th>`;
  if (!info) {
    const reason = node.answered ? "no figures" : `did not respond: ${node.reason}`;
    return html`<tr class="silent">
      ${name}
      <td colspan=${MEASURES.length + 3}><span class="reason">${reason}</span></td>
    </tr>`;
  }
  const cell = (measure, column) => {
    const top = measure.top?.(info.bytes_max) ?? peaks[column];
    const label = `at most ${measure.text(peak(measure, row))}`;
    const limit = measure.name === "memory" ? `of ${size(info.bytes_max)}` : nothing;
    return html`<td class="measure">
      ${chart(values(measure, row), { top, label, kind: known.colourOf(node.id) })}
      <span title=${limit}>${valueNow(measure, row)}</span>
    </td>`;
  };
  const lagS = node.views.gossip?.event_loop_lag_s;
  return html`<tr>
    ${name}${MEASURES.map(cell)}
    <td class="number wide">${count(info.items)}</td>
    <td class="number wide">${latency(lagS)}</td>
    <td class="number wide">${duration(info.uptime_s)}</td>
  </tr>`;
}

function shed(answering) {
  const told = answering.flatMap(({ node, info }) => {
    const refused = (info.shed?.overload ?? 0) + (info.shed?.deadline ?? 0);
    return refused ? [`${count(refused)} at ${nameOf(node.id)}`] : [];
  });
  if (!told.length) return "";
  return html`<p class="shed">Requests refused for overload since each node started: ${told.join(", ")}.</p>`;
}

/** The keys that are used most, each with the node that it burdens most. */
function hotKeys(answering) {
  const found = new Map();
  for (const { node, info } of answering) {
    for (const [key, part] of Object.entries(info.hot_keys ?? {})) {
      if (part > (found.get(key)?.part ?? 0)) found.set(key, { key, part, node: nameOf(node.id) });
    }
  }
  const hottest = [...found.values()].sort((one, other) => other.part - one.part).slice(0, HOT_KEYS_MAX);
  if (!hottest.length) return "";
  const told = ({ key, part, node }, index) => html`${index ? ", " : ""}${keyName(key)} (${share(part)} at ${node})`;
  return html`<p class="hot-keys">Hot keys: ${hottest.map(told)}.</p>`;
}
