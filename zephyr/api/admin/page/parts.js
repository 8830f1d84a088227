/** Small pieces that several parts of the page are made of. */

import { html } from "./vendor/lit-html.js";
import { nameOf } from "./names.js";
import { readableKey, visible } from "./words.js";

const KEY_CHARACTERS_MAX = 1024;
const KEY_END_CHARACTERS = 100;
const FLAG = /(?<![\w-])(--[a-z][a-z0-9]*(?:-[a-z0-9]+)*)/;

/** The sign of each level. */
export const SIGNS = { calm: "✓", down: "↓", watch: "!", alarm: "!!", lost: "?", past: "i", info: "i" };

/** A member's name beside its colour. */
export function named(id, known, name = nameOf(id)) {
  const swatch = html`<span class="swatch ${known.colourOf(id)}" aria-hidden="true"></span>`;
  return html`${swatch}<span class="id" title="${nameOf(id)}, id ${id}">${name}</span>`;
}

/** Text that a client chose. Its direction cannot affect the sentence around it. */
export function outside(text) {
  return html`<bdi class="outside">${visible(text ?? "")}</bdi>`;
}

/** A text of the node, with its flags set as code. */
export function withFlags(text) {
  return text.split(FLAG).map((part, index) => (index % 2 ? html`<code class="flag-name">${part}</code>` : part));
}

/** A key, from its percent-encoded form. Of a long one, only both ends are shown. */
export function keyName(encoded) {
  const text = readableKey(encoded);
  if (text.length <= KEY_CHARACTERS_MAX) return outside(text);
  return outside(`${text.slice(0, KEY_END_CHARACTERS)}…${text.slice(-KEY_END_CHARACTERS)}`);
}

/** A button that opens the death certificate of a member. */
export function why(member, known, text = "why?") {
  const open = () => known.openCertificate(member);
  const more = spoken(` Death certificate of ${nameOf(member)}`);
  return html`<button type="button" class="plain" @click=${open}>${text}${more}</button>`;
}

/** Words for screen readers, in place of a sign. */
export function spoken(text) {
  return html`<span class="spoken-only">${text}</span>`;
}

/** A sign for those who see the page, and the word that it stands for. */
export function sign(letter, word, kind) {
  return html`<span class="mark ${kind}" title=${word}><span aria-hidden="true">${letter}</span>${spoken(word)}</span>`;
}

export function quiet(text) {
  return html`<span class="quiet">${text}</span>`;
}

/** A head of a table's column; `kind` says how it is set. */
export function head(text, kind = "") {
  return html`<th scope="col" class=${kind}>${text}</th>`;
}

/** A term and what is to be said of it. */
export function fact(term, text, kind = "") {
  return html`<div class=${kind}>
    <dt>${term}</dt>
    <dd>${text}</dd>
  </div>`;
}

/** The address of a place on this page. A relative link would keep a token with which the page was opened. */
export function addressOf(fragment) {
  return location.origin + location.pathname + fragment;
}
