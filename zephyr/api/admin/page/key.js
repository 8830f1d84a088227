/**
 * The key box: which key the reader asks about, and the requests for its answer.
 *
 * The page's address names the key, as in `/debug#key=cart%3A7&database=1`.
 */

import { html, nothing, render } from "./vendor/lit-html.js";
import { DATABASES, databaseSelector } from "./databases.js";
import { keyAnswer, valueOf } from "./key-answer.js";
import { addressOf } from "./parts.js";
import { Question } from "./question.js";
import { clock, readableKey, typedKey, withEscapesKept } from "./words.js";

export class KeyBox {
  #link;
  #changed;
  /** The `key`, percent-encoded since it may be any bytes, its `database`, and its `text` in the field; or null. */
  #asked = null;
  #question;
  /** The ring and the members that were down when it was asked. A change asks again. */
  #membership = null;
  /** Other database -> the question whether the key is there. */
  #searches = new Map();
  /** Whether the form shows what is asked. */
  #isFilled = true;

  constructor(link, changed) {
    this.#link = link;
    this.#changed = changed;
    this.#question = new Question(changed);
    this.#asked = keyIn(location.hash);
    this.#isFilled = this.#asked === null;
    addEventListener("hashchange", () => this.#followAddress());
  }

  /** Look up a key, and put it into the address. */
  choose(key, database, text = readableKey(key)) {
    this.#set({ key, database, text });
    location.hash = fragmentOf(this.#asked);
    document.getElementById("key").focus();
  }

  /** It has an element of its own, so that it also works while the page is paused. */
  draw(holder, known) {
    if (this.#asked !== null) this.#inquire(known);
    render(
      html`<div class="panel-head"><h2>Look up a key</h2> ${this.#origin()}</div>
        <form @submit=${(event) => this.#submit(event)} autocomplete="off" spellcheck="false">
          <label for="key" class="spoken-only">Key</label>
          <input id="key" name="key" type="text" required maxlength="16384" autocapitalize="off" placeholder="a key" />
          ${databaseSelector("Redis database", known.keyCounts)}
          <button type="submit">Ask</button>
        </form>
        <div class="answer" role="status">${this.#answer(known)}</div>`,
      holder,
    );
    if (!this.#isFilled) this.#fill();
  }

  #submit(event) {
    event.preventDefault();
    const form = new FormData(event.target);
    const text = form.get("key");
    this.choose(typedKey(text), form.get("database"), text);
  }

  /** Other fragments lead to a place on the page, and leave the key as it is. */
  #followAddress() {
    if (this.#asked !== null && location.hash === fragmentOf(this.#asked)) return;
    const asked = keyIn(location.hash);
    if (asked !== null || !location.hash) this.#set(asked);
  }

  #set(asked) {
    this.#asked = asked;
    this.#membership = null;
    this.#question.forget();
    this.#searches.forEach((search) => search.forget());
    this.#searches.clear();
    this.#fill();
    this.#changed();
  }

  #fill() {
    const elements = document.getElementById("key")?.form.elements;
    this.#isFilled = Boolean(elements);
    if (!elements) return;
    elements.key.value = this.#asked?.text ?? "";
    elements.database.value = this.#asked?.database ?? "0";
  }

  /** Ask what is still to be asked. The other databases go one by one, since a browser has few connections. */
  #inquire({ membership, keyCounts }) {
    if (this.#membership !== membership) {
      this.#membership = membership;
      void this.#question.ask((signal) => this.#lookUp(this.#asked, signal));
    }
    const found = this.#question.answer;
    if (!found?.explanation?.miss || [...this.#searches.values()].some((search) => search.isOpen)) return;
    const next = [...keyCounts.keys()].find((other) => other !== found.database && !this.#searches.has(other));
    if (next === undefined) return;
    this.#searches.set(next, new Question(this.#changed));
    void this.#searches.get(next).ask((signal) => this.#explain(found.explain, next, signal));
  }

  async #lookUp({ key, database }, signal) {
    const placed = await this.#link.get(`/debug/ring?key=${key}`, signal);
    const found = { ...placed, key, database, unixMs: this.#link.nowUnixMs };
    try {
      return { ...found, explanation: found.explain && (await this.#explain(found.explain, database, signal)) };
    } catch (error) {
      return { ...found, refusal: error.message };
    }
  }

  #explain(path, database, signal) {
    return this.#link.get(database === "0" ? path : `${path}?database=${database}`, signal);
  }

  #origin() {
    if (this.#asked === null) return nothing;
    const found = this.#question.answer;
    return html`<p class="quiet">
      ${found ? `as of ${clock(found.unixMs).slice(0, 8)} ·` : ""}
      <a href=${addressOf(fragmentOf(this.#asked))}>Link</a>
    </p>`;
  }

  #answer(known) {
    const { answer: found, error } = this.#question;
    if (this.#asked === null) return html`<p class="quiet">See what a read would find, or why it would miss.</p>`;
    if (error) return html`<p class="reason">${error.message}</p>`;
    if (found === null) return html`<p class="quiet">Loading …</p>`;
    const elsewhere = DATABASES.filter((other) => valueOf(this.#searches.get(other)?.answer));
    return keyAnswer(found, found.explanation?.miss ? elsewhere : [], known);
  }
}

function fragmentOf({ key, database }) {
  return `#key=${key}${database === "0" ? "" : `&database=${database}`}`;
}

/** Anyone can write a link. Whatever is not encoded in its key gets encoded, so it cannot change a request. */
function keyIn(fragment) {
  const [, written, database = "0"] = fragment.match(/^#key=(.+?)(?:&database=(\d+))?$/s) ?? [];
  if (written === undefined || !DATABASES.includes(database)) return null;
  const key = withEscapesKept(written);
  return { key, database, text: readableKey(key) };
}
