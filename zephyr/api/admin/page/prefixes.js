/** Which prefixes take the memory, by the estimates of `/debug/prefixes`. */

import { html, nothing } from "./vendor/lit-html.js";
import { head, keyName, quiet } from "./parts.js";
import { SLOTS, count, rough, share, size } from "./words.js";

/** A smaller share of both the memory and the keys rests on too few keys of the sample to be named. */
const NAMED_SHARE_MIN = 0.005;

/** The state of the question for the keys with a prefix. `narrow` browses a longer prefix. */
export function prefixes({ answer, error }, prefix, database, narrow) {
  let content = html`<p class="quiet">Taking a sample …</p>`;
  if (error) content = html`<p class="quiet">There is no sample: ${error.message}.</p>`;
  else if (answer) content = html`${total(answer, prefix, database)} ${table(answer, narrow)} ${origin(answer)}`;
  return html`<div class="prefixes">
    <h3>Memory by prefix</h3>
    ${content}
  </div>`;
}

function total({ keys, memory_bytes: memoryBytes }, prefix, database) {
  const which = prefix ? html` with the prefix ${keyName(prefix)}` : "";
  if (!memoryBytes) return html`<p>The sample has no key${which} in db ${database}.</p>`;
  const many = keys ? html`About <b>${prefix ? rough(keys) : count(keys)}</b>` : "A few";
  const [noun, verb] = keys === 1 ? ["key", "takes"] : ["keys", "take"];
  return html`<p>
    ${many} ${noun}${which} in db ${database} ${verb} <b>${size(memoryBytes)}</b>, counting one copy of each.
  </p>`;
}

function table(sample, narrow) {
  const matters = (row, name) => row[name] > 0 && row[name] >= NAMED_SHARE_MIN * sample[name];
  const named = sample.prefixes.filter((row) => matters(row, "memory_bytes") || matters(row, "keys"));
  if (!named.length) return nothing;
  const rest = (name) => Math.max(0, named.reduce((left, row) => left - row[name], sample[name]));
  const others = { keys: rest("keys"), memory_bytes: rest("memory_bytes") };
  const line = (name, { keys, memory_bytes: memoryBytes, no_ttl_share: noTtlShare = null }) =>
    html`<tr>
      <th scope="row">${name}</th>
      <td class="number share">
        <svg viewBox="0 0 1 1" preserveAspectRatio="none" aria-hidden="true">
          <rect width=${memoryBytes / sample.memory_bytes} height="1" />
        </svg>
        <span>${share(memoryBytes / sample.memory_bytes)}</span>
      </td>
      <td class="number">${size(memoryBytes)}</td>
      <td class="number">${keys ? rough(keys) : "few"}</td>
      <td class="number">${noTtlShare === null ? nothing : share(noTtlShare)}</td>
    </tr>`;
  const button = ({ prefix }) =>
    html`<button type="button" class="plain" @click=${() => narrow(prefix)}>${keyName(prefix)}</button>`;
  // Each row is rounded by itself, which may leave a byte over.
  const hasOthers = others.memory_bytes > named.length;
  return html`<table>
    <thead>
      <tr>
        ${head("Prefix")} ${head("Share", "number")} ${head("Memory", "number")} ${head("Keys", "number")}
        ${head("No TTL", "number")}
      </tr>
    </thead>
    <tbody>
      ${named.map((row) => line(button(row), row))} ${hasOthers ? line(quiet("all others"), others) : nothing}
    </tbody>
  </table>`;
}

function origin({ sampled, slots }) {
  const covered = slots < SLOTS ? ` It covers only ${share(slots / SLOTS)} of the slots.` : "";
  return html`<p class="quiet">
    These are estimates from a sample of ${count(sampled)} key${sampled === 1 ? "" : "s"} of the database.${covered} A
    rare prefix may be missing or overestimated.
  </p>`;
}
