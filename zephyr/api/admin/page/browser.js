/**
 * The key browser: the keys with a prefix, the preview of one, and the prefixes that take the memory.
 *
 * It asks only when the reader does, and shows what was true then. A value whose TTL has ended since is removed.
 */

import { html, nothing, render } from "./vendor/lit-html.js";
import { databaseButtons, databaseSelector } from "./databases.js";
import { head, keyName, quiet } from "./parts.js";
import { prefixes } from "./prefixes.js";
import { preview, typeName } from "./preview.js";
import { Question } from "./question.js";
import { clock, duration, readableKey, share, size, typedKey } from "./words.js";

const PAGE_KEYS = 50;
/** Requests for one page. With a rare prefix, each may find nothing. The reader then decides whether to go on. */
const SEARCHES_MAX = 8;
/** Pages to which the reader can go back. */
const EARLIER_MAX = 1000;
const byName = new Intl.Collator("en", { numeric: true });

export class KeyBrowser {
  #link;
  #askKey;
  #page;
  #sample;
  #value;
  /** Percent-encoded, like all names here. Null until the reader asks. */
  #prefix = null;
  #database = "0";
  /** The cursors of the earlier pages, and last that of this one. */
  #cursors = [""];
  #chosen = null;

  /** @param {(encoded: string, database: string) => void} askKey shows the replicas of a key */
  constructor(link, changed, askKey) {
    this.#link = link;
    this.#askKey = askKey;
    [this.#page, this.#sample, this.#value] = [new Question(changed), new Question(changed), new Question(changed)];
  }

  /** It has an element of its own, so that it also works while the page is paused. */
  draw(holder, keyCounts) {
    render(
      html`<form @submit=${(event) => this.#submit(event)} autocomplete="off" spellcheck="false">
          <label for="prefix" class="spoken-only">Prefix</label>
          <input id="prefix" name="prefix" type="text" autocapitalize="off" placeholder="prefix (optional)" />
          ${databaseSelector("Database to browse", keyCounts)}
          <button type="submit">Browse</button>
        </form>
        ${this.#content(keyCounts)}`,
      holder,
    );
  }

  /** Take a sample of all keys, as the link of a finding asks. */
  async showPrefixes() {
    await this.#narrow("", this.#database);
    requestAnimationFrame(() => document.querySelector(".browser .prefixes")?.scrollIntoView({ block: "nearest" }));
  }

  #submit(event) {
    event.preventDefault();
    const form = new FormData(event.target);
    void this.#browse(typedKey(form.get("prefix")), form.get("database"));
  }

  #narrow(prefix, database) {
    const { elements } = document.getElementById("prefix").form;
    elements.prefix.value = readableKey(prefix);
    elements.database.value = database;
    elements.prefix.focus();
    return this.#browse(prefix, database);
  }

  #browse(prefix, database) {
    [this.#prefix, this.#database] = [prefix, database];
    this.#turnTo([""]);
    return this.#sample.ask((signal) => this.#link.get(`/debug/prefixes?${this.#selection}`, signal));
  }

  get #selection() {
    return `prefix=${this.#prefix}&database=${this.#database}`;
  }

  #turnTo(cursors) {
    this.#cursors = cursors.slice(-EARLIER_MAX);
    this.#chosen = null;
    this.#value.forget();
    void this.#page.ask((signal) => this.#search(this.#selection, cursors.at(-1), signal));
  }

  async #search(selection, start, signal) {
    const page = { keys: [], cursor: start, unixMs: this.#link.nowUnixMs };
    for (let asked = 0; asked < SEARCHES_MAX && page.cursor !== null; asked += 1) {
      const askedMs = performance.now();
      const limit = PAGE_KEYS - page.keys.length;
      const found = await this.#link.get(`/debug/keys?${selection}&limit=${limit}&cursor=${page.cursor}`, signal);
      Object.assign(page, found, { keys: [...page.keys, ...found.keys.map((row) => timed(row, askedMs))] });
      if (page.keys.length >= PAGE_KEYS) break;
    }
    page.keys.sort((one, other) => byName.compare(readableKey(one.key), readableKey(other.key)));
    return page;
  }

  async #choose(key) {
    this.#chosen = key;
    const askedMs = performance.now();
    const path = `/debug/value?key=${key}&database=${this.#database}`;
    await this.#value.ask(async (signal) => timed(await this.#link.get(path, signal), askedMs));
    requestAnimationFrame(() => document.querySelector(".browser .preview")?.scrollIntoView({ block: "nearest" }));
  }

  #content(keyCounts) {
    if (this.#prefix === null)
      return html`<p class="quiet">
        See keys with their types, sizes, TTLs and values, and which prefixes take the memory. This changes nothing, and
        does not count as a use of any key.
      </p>`;
    if (this.#page.error?.status === 403)
      return html`<p class="reason" role="status">The keys are not shown: ${this.#page.error.message}.</p>`;
    return html`<div class="browsed">
      <div class="listing">${this.#listing()} ${this.#elsewhere(keyCounts)} ${this.#buttons()}</div>
      <div class="beside">
        ${this.#chosen === null ? nothing : this.#preview()}
        ${prefixes(this.#sample, this.#prefix, this.#database, (prefix) => this.#narrow(prefix, this.#database))}
      </div>
    </div>`;
  }

  #listing() {
    const { answer: page, error } = this.#page;
    const said = error ? `The keys could not be listed: ${error.message}.` : page ? this.#summary(page) : "Searching …";
    const rows = () =>
      html`<div class="scroll">
        <table>
          <thead>
            <tr>
              ${head("Key")} ${head("Type")} ${head("Size", "number")} ${head("TTL", "number")}
            </tr>
          </thead>
          <tbody>
            ${page.keys.map((row) => this.#row(row))}
          </tbody>
        </table>
      </div>`;
    return html`<h3>Keys</h3>
      <p class=${error ? "reason" : "quiet"} role="status">${said}</p>
      ${page?.keys.length ? rows() : nothing}`;
  }

  #elsewhere(keyCounts) {
    const others = [...keyCounts.keys()].filter((database) => database !== this.#database);
    if (this.#page.answer?.keys.length !== 0 || this.#cursors.length > 1 || !others.length) return nothing;
    const choose = (database) => this.#narrow(this.#prefix, database);
    return html`<p class="elsewhere">Other databases have keys: ${databaseButtons(others, choose)}.</p>`;
  }

  #summary({ keys, cursor, searched, unixMs }) {
    const isFirst = this.#cursors.length === 1;
    const found = `${keys.length || "No"}${isFirst ? "" : " more"} key${keys.length === 1 ? "" : "s"}`;
    const sentences = [`${found} at ${clock(unixMs).slice(0, 8)}.`];
    if (cursor !== null && keys.length < PAGE_KEYS)
      sentences.push(`The search has covered ${share(searched)} of the slots.`);
    else if (cursor !== null) sentences.push("More follow; only each page is sorted.");
    if (!keys.length && this.#prefix.endsWith("*")) sentences.push("A prefix is not a pattern: leave out the *.");
    return sentences.join(" ");
  }

  #row(row) {
    const isChosen = row.key === this.#chosen;
    return html`<tr class=${isChosen ? "chosen" : ""}>
      <th scope="row">
        <button type="button" class="plain" aria-current=${String(isChosen)} @click=${() => this.#choose(row.key)}>
          ${keyName(row.key)}
        </button>
      </th>
      <td>${row.type ? typeName(row.type) : "?"}</td>
      <td class="number">${size(row.size_bytes ?? NaN)}</td>
      <td class="number">${row.type ? ttl(row) : "?"}</td>
    </tr>`;
  }

  /** They stay in place during a search, so that they keep the focus. */
  #buttons() {
    const { answer: page, isOpen } = this.#page;
    const cursors = this.#cursors;
    if (cursors.length === 1 && !page?.cursor && !isOpen) return nothing;
    const button = (text, isPossible, next) =>
      html`<button type="button" aria-disabled=${!isPossible} @click=${() => isPossible && this.#turnTo(next())}>
        ${text}
      </button>`;
    const onward = page?.cursor && page.keys.length < PAGE_KEYS ? "Keep searching" : "Next";
    return html`<p class="turning">
      ${button("Previous", cursors.length > 1, () => cursors.slice(0, -1))}
      ${button(onward, Boolean(page?.cursor), () => [...cursors, page.cursor])}
    </p>`;
  }

  #preview() {
    const { answer: value, error } = this.#value;
    let content = html`<p class="quiet">Loading …</p>`;
    if (error?.status === 404 || (value && hasExpired(value))) content = html`<p>The key no longer exists.</p>`;
    else if (error) content = html`<p class="reason">The value could not be read: ${error.message}.</p>`;
    else if (value) content = preview(value, value.ttl_ms === null ? "no TTL" : html`expires in ${ttl(value)}`);
    return html`<div class="preview">
      <div class="panel-head">
        <h3>Value</h3>
        <button type="button" class="plain" @click=${() => this.#askKey(this.#chosen, this.#database)}>
          Show its replicas
        </button>
      </div>
      <p class="name">${keyName(this.#chosen)}</p>
      ${content}
    </div>`;
  }
}

/** Counted from before the request, a TTL ends here no later than at the nodes. */
function timed(row, askedMs) {
  return { ...row, endsMs: row.ttl_ms === null ? Infinity : askedMs + row.ttl_ms };
}

function hasExpired(row) {
  return row.endsMs <= performance.now();
}

function ttl(row) {
  if (row.ttl_ms === null) return quiet("none");
  return hasExpired(row) ? quiet("ended") : duration((row.endsMs - performance.now()) / 1000);
}
