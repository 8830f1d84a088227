/** The requests that went wrong: those that were refused or failed, and the slowest and largest. */

import { html, nothing, svg } from "./vendor/lit-html.js";
import { repeat } from "./vendor/directives/repeat.js";
import { head, keyName, outside, quiet } from "./parts.js";
import { count, duration, latency, listed, size } from "./words.js";

/** Rows of each table. */
const ROWS_MAX = 20;
/** A node cuts the texts of other nodes at this length (gather.py). */
const TEXT_CHARACTERS_MAX = 300;
/** Where the time of a request goes, in order: the field, its name and its meaning. */
const PHASES = [
  ["wait_s", "waiting", "for admission, its body or earlier commands"],
  ["run_s", "running", "here and on the replicas"],
  ["reply_s", "replying", "encoding, and earlier replies"],
];

/** The refusals and failures of all nodes by command and reason, the most frequent of the last minute first. */
export function troublesOf(gathered) {
  const rows = merged(gathered, "troubles", (row) => [row.protocol, row.command, row.reason]).map((group) => ({
    ...group.reduce((latest, row) => (row.age_s < latest.age_s ? row : latest)),
    ...sums(group),
    recent: group.reduce((sum, row) => sum + (row.recent ?? 0), 0),
  }));
  return rows.sort((one, other) => other.recent - one.recent || one.age_s - other.age_s);
}

/** The slow and the large requests of all nodes by command and key, each with its slowest run; the slowest first. */
export function slowOf(gathered) {
  const rows = merged(gathered, "slow", (row) => [row.command, row.key, row.database, row.is_large]).map((group) => ({
    ...group.reduce((slowest, row) => (row.took_s > slowest.took_s ? row : slowest)),
    ...sums(group),
    age_s: Math.min(...group.map((row) => row.age_s)),
  }));
  return rows.sort((one, other) => other.took_s - one.took_s);
}

function merged(gathered, field, identity) {
  const groups = new Map();
  for (const { id, info } of gathered?.nodes ?? []) {
    for (const row of info?.[field] ?? []) {
      const name = JSON.stringify(identity(row));
      groups.set(name, [...(groups.get(name) ?? []), { ...row, node: id, identity: name }]);
    }
  }
  return [...groups.values()];
}

function sums(group) {
  const nodes = [...new Set(group.map((row) => row.node))];
  return { nodes, count: group.reduce((sum, row) => sum + (row.count ?? 0), 0) };
}

export function reasonOf(row) {
  return row.summary || (row.reason ?? "").replaceAll("-", " ");
}

/** The name that the client gave itself, if any, and its address. */
export function clientOf({ client, client_name: name }) {
  return name ? html`${outside(name)} (${client})` : client || "an unknown client";
}

/** A request's key. A click asks the key box about it. */
export function keyOf(row, known) {
  if (!row.key) return nothing;
  const database = row.database ? ` in database ${row.database}` : "";
  const name = keyName(row.key.slice(0, TEXT_CHARACTERS_MAX));
  if (row.key.length >= TEXT_CHARACTERS_MAX) return html`${name}…${database}`;
  const ask = () => known.askKey(row.key, row.database ?? 0);
  return html`<button type="button" class="plain" @click=${ask}>${name}</button>${database}`;
}

/** The phase that took the longest, as a word. */
export function longestPhase(row) {
  return PHASES.reduce((longest, phase) => (row[phase[0]] > row[longest[0]] ? phase : longest))[1];
}

export function troubles({ link }) {
  const row = (trouble) =>
    html`<tr class=${trouble.recent ? "" : "past"}>
      <th scope="row">${outside(trouble.command)}</th>
      <td>${reasonOf(trouble)}</td>
      <td class="number">${count(trouble.recent)}</td>
      <td class="number">${count(trouble.count)}</td>
      <td class="number">${duration(trouble.age_s)} ago</td>
      <td>${clientOf(trouble)} ${quiet(`at ${listed(trouble.nodes)}`)}</td>
      <td class="detail">${outside(trouble.detail)}</td>
    </tr>`;
  const heads = html`${head("command")}${head("reason")}${head("last minute", "number")}${head("total", "number")}
  ${head("latest", "number")}${head("from")}${head("error")}`;
  return html`<section class="panel troubles">
    <h2 id="troubles-title">Refused and failed requests</h2>
    ${table("troubles-title", heads, troublesOf(link.gathered), row, "None since the nodes started.")}
  </section>`;
}

export function slowest(known) {
  const rows = slowOf(known.link.gathered);
  const row = (slow) =>
    html`<tr>
      <th scope="row">${outside(slow.command)}</th>
      <td class="detail">${keyOf(slow, known)}</td>
      <td class="number">${latency(slow.took_s)}</td>
      <td class="phases">${phases(slow)} ${quiet(`mostly ${longestPhase(slow)}`)}</td>
      <td class="number ${slow.is_large ? "large" : ""}">${size(slow.request_bytes)} / ${size(slow.reply_bytes)}</td>
      <td class="number">${count(slow.count)}</td>
      <td class="number">${duration(slow.age_s)} ago</td>
      <td>${clientOf(slow)} ${quiet(`at ${listed(slow.nodes)}`)}</td>
    </tr>`;
  const heads = html`${head("command")}${head("key")}${head("took", "number")}${head("where the time went")}
  ${head("request / reply", "number")}${head("times", "number")}${head("latest", "number")}${head("from")}`;
  const meaning = ([, name, text]) =>
    html`<li class=${name}><span class="swatch" aria-hidden="true"></span>${name}: ${text}</li>`;
  // The large ones need not be slow, and must not drop out.
  const shown = rows.filter((slow, index) => index < ROWS_MAX / 2 || slow.is_large);
  return html`<section class="panel slowest">
    <h2 id="slowest-title">Slowest and largest requests</h2>
    ${table("slowest-title", heads, shown, row, "None in the last minutes.")}
    ${rows.length ? html`<ul class="legend" aria-label="Legend">${PHASES.map(meaning)}</ul>` : nothing}
  </section>`;
}

/** A row keeps its element, and so the focus, when the order changes. */
function table(title, heads, rows, row, none) {
  if (!rows.length) return html`<p class="quiet">${none}</p>`;
  return html`<div class="scroll" tabindex="0" role="group" aria-labelledby=${title}>
    <table>
      <thead>
        <tr>
          ${heads}
        </tr>
      </thead>
      <tbody>
        ${repeat(rows.slice(0, ROWS_MAX), ({ identity }) => identity, row)}
      </tbody>
    </table>
  </div>`;
}

function phases(slow) {
  const label = PHASES.map(([field, name]) => `${name} ${latency(slow[field])}`).join(", ");
  let from = 0;
  const parts = PHASES.map(([field, name]) => {
    const part = (100 * Math.max(0, slow[field] ?? 0)) / (slow.took_s || 1);
    from += part;
    return svg`<rect class=${name} x=${from - part} width=${part} height="1"></rect>`;
  });
  return html`<svg viewBox="0 0 100 1" preserveAspectRatio="none" role="img"><title>${label}</title>${parts}</svg>`;
}
