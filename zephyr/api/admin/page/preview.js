/** The beginning of a value, as text. Whatever could not be seen, or is no UTF-8, becomes a marked escape. */

import { html, nothing } from "./vendor/lit-html.js";
import { head, quiet } from "./parts.js";
import { count, size, visible } from "./words.js";

const TYPES = { zset: "sorted set", unknown: "value of a later release" };
const COLUMNS = { field: "Field", member: "Member", value: "Value", score: "Score" };
const ITEMS = { hash: "field", list: "item" };
/** In percent-encoded bytes: what may be one character, and else a single byte. */
const CHARACTER = /%[CD].%[89AB].|%E.(?:%[89AB].){2}|%F.(?:%[89AB].){3}|%..|./g;

export function typeName(type) {
  return TYPES[type] ?? type;
}

/** The document of `/debug/value`, with some words about its TTL. */
export function preview(value, ttl) {
  const { type, length, items } = value;
  const noun = ITEMS[type] ?? "member";
  const counted = length === null || type === "string" ? "" : `, ${count(length)} ${noun}${length === 1 ? "" : "s"}`;
  return html`<p><b>${typeName(type)}</b> of <b>${size(value.size_bytes)}</b>${counted}, ${ttl}</p>
    ${type === "string" && items.length ? string(items[0].value) : collection(value, noun)}`;
}

function string({ text, size_bytes: sizeBytes }) {
  if (!sizeBytes) return html`<p class="quiet">It is empty.</p>`;
  const shownBytes = byteCount(text);
  return html`<div class="scroll string" tabindex="0" role="group" aria-label="Value">${shown(text, "\n\t")}</div>
    ${shownBytes < sizeBytes ? html`<p class="quiet">These are the first ${size(shownBytes)}.</p>` : nothing}`;
}

function collection({ type, length, items }, noun) {
  if (length === null) return html`<p class="quiet">No owner can show it at the moment.</p>`;
  if (!items.length) return html`<p class="quiet">Its ${noun}s are too large for a preview.</p>`;
  const columns = Object.keys(COLUMNS).filter((name) => name in items[0]);
  const which = type === "list" || type === "zset" ? `the first ${items.length}` : `${items.length} of the`;
  const cell = (item, name) => html`<td class=${name === "score" ? "number" : ""}>${word(item[name])}</td>`;
  return html`<div class="scroll" tabindex="0" role="group" aria-label="Value">
      <table>
        <thead>
          <tr>
            ${columns.map((name) => head(COLUMNS[name], name === "score" ? "number" : ""))}
          </tr>
        </thead>
        <tbody>
          ${items.map((item) => html`<tr>${columns.map((name) => cell(item, name))}</tr>`)}
        </tbody>
      </table>
    </div>
    ${items.length < length ? html`<p class="quiet">These are ${which} ${noun}s.</p>` : nothing}`;
}

function word({ text = "", size_bytes: sizeBytes = 0 } = {}) {
  if (!sizeBytes) return quiet("empty");
  return html`${shown(text, "")}${byteCount(text) < sizeBytes ? quiet(` … ${size(sizeBytes)} in all`) : nothing}`;
}

function byteCount(encoded) {
  return encoded.replace(/%../g, "%").length;
}

/** Percent-encoded bytes as text. Of the control characters, only those in `kept` take effect. */
function shown(encoded, kept) {
  const runs = [];
  for (const [bytes] of encoded.matchAll(CHARACTER)) {
    const [text, isEscape] = character(bytes, kept);
    if (runs.at(-1)?.isEscape === isEscape) runs.at(-1).text += text;
    else runs.push({ text, isEscape });
  }
  const parts = runs.map(({ text, isEscape }) => (isEscape ? html`<span class="escape">${text}</span>` : text));
  return html`<bdi class="outside" dir="ltr">${parts}</bdi>`;
}

function character(bytes, kept) {
  const asBytes = [bytes.toLowerCase().replaceAll("%", "\\x"), true];
  try {
    const text = decodeURIComponent(bytes);
    if (kept.includes(text) || text === visible(text)) return [text, false];
    return text < "\x80" ? asBytes : [visible(text), true];
  } catch {
    return asBytes;
  }
}
