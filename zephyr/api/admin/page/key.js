/** The type, the size and the owners of a key, and the content of each of its replicas. */

import { html, nothing } from "./vendor/lit-html.js";
import { keyName, named, quiet } from "./parts.js";
import { clock, readableKey, size } from "./words.js";

const STATES = {
  value: "has a value",
  tombstone: "has a deletion",
  absent: "has nothing",
  ghost: "remembers only a version",
  unreachable: "cannot be asked",
};

/** Why a read misses. */
const MISSES = {
  expired: (at) => html`it <b>expired</b> at ${at}`,
  evicted: (at, node) => html`it was <b>evicted</b> at ${at}${node ? `, last by ${node}` : ""}, for lack of memory`,
  deleted: (at, node) => html`it was <b>deleted</b> at ${at}${node ? `, through ${node}` : ""}`,
  flushed: (at) => html`it was <b>flushed</b> at ${at}`,
  unknown: () => html`the cause is <b>not known</b>. The key was never written, or too few owners remember`,
};

const TYPES = { zset: "sorted set", unknown: "value of a later release" };
const DATABASES = [...Array(16).keys()];

const HOW = html`<p class="quiet">
  The slot of a key is CRC16 of its bytes, as in Redis Cluster. If the key has a <code>{tag}</code>, only the tag counts.
</p>`;

export class KeyOwners {
  #link;
  #changed;
  /** Percent-encoded, since a key may be any bytes. */
  #key = null;
  #database = "0";
  #owners = null;
  #explanation = null;
  #trouble = "";
  #digest = "";

  constructor(link, changed) {
    this.#link = link;
    this.#changed = changed;
  }

  show(known) {
    if (this.#key !== null && this.#digest !== this.#link.views.ring.digest) void this.#ask(this.#key, this.#database);
    const ask = (event) => {
      event.preventDefault();
      const form = new FormData(event.target);
      void this.#ask(encodeURIComponent(form.get("key")), form.get("database"));
    };
    return html`<section class="panel key">
      <h2>Look up a key</h2>
      <form @submit=${ask} autocomplete="off" spellcheck="false">
        <label for="key" class="spoken-only">Key</label>
        <input id="key" name="key" type="text" required maxlength="1024" autocapitalize="off" placeholder="a key" />
        <select name="database" aria-label="Redis database">
          ${DATABASES.map((number) => html`<option value=${number}>db ${number}</option>`)}
        </select>
        <button type="submit">Ask</button>
      </form>
      <div class="answer" role="status">${this.#answer(known)}</div>
    </section>`;
  }

  /** Look up a key that another panel names. */
  choose(encoded, database) {
    const { form } = document.getElementById("key");
    form.elements.key.value = readableKey(encoded);
    form.elements.database.value = database;
    form.elements.key.focus();
    void this.#ask(encoded, String(database));
  }

  async #ask(key, database) {
    const digest = this.#link.views.ring.digest;
    if (key !== this.#key || database !== this.#database) this.#explanation = null;
    this.#key = key;
    this.#database = database;
    this.#digest = digest;
    try {
      this.#owners = await this.#link.get(`/debug/ring?key=${key}`);
      this.#trouble = "";
      const query = database === "0" ? "" : `?database=${database}`;
      if (this.#owners.explain) this.#explanation = await this.#link.get(this.#owners.explain + query);
    } catch (error) {
      if (error.status === 403) this.#explanation = { refusal: error.message };
      else this.#trouble = error.message;
    }
    this.#changed();
  }

  #answer(known) {
    if (this.#trouble) return html`<p class="reason">${this.#trouble}</p>`;
    if (this.#owners === null) return HOW;
    const { slot, owners } = this.#owners;
    const replicas = new Map((this.#explanation?.replicas ?? []).map((replica) => [replica.node, replica]));
    const others = [...replicas.keys()].filter((id) => !owners.includes(id));
    const newest = [...replicas.values()].reduce((found, { version }) => (version > found ? version : found), "");
    const value = [...replicas.values()].find(({ version, type }) => version === newest && type);
    const what = value ? html`a <b>${TYPES[value.type] ?? value.type}</b> of <b>${size(value.size_bytes)}</b> ` : "";
    const refusal = this.#explanation?.refusal;
    const holder = (id) => html`<li>${named(id, known)}${held(replicas.get(id), newest)}</li>`;
    const besides = html`<p class="quiet">and besides</p>
      <ul class="owners">
        ${others.map(holder)}
      </ul>`;
    return html`<p>
        <b>${keyName(this.#key)}</b> is ${what}in slot
        <b>${slot}</b>, which ${owners.length ? "belongs to" : "nobody owns"}
      </p>
      <ol class="owners">
        ${owners.map(holder)}
      </ol>
      ${others.length ? besides : nothing}
      ${missed(this.#explanation?.miss)}
      ${refusal ? html`<p class="quiet">The replicas are not shown: ${refusal}.</p>` : nothing}`;
  }
}

function missed(miss) {
  if (!miss) return nothing;
  const day = new Date(miss.unix_ms).toDateString();
  const at = `${clock(miss.unix_ms)}${day === new Date().toDateString() ? "" : ` on ${day}`}`;
  return html`<p class="miss">A read misses: ${(MISSES[miss.cause] ?? MISSES.unknown)(at, miss.node)}.</p>`;
}

/** The content of one node. Versions compare as their texts do. */
function held(replica, newest) {
  if (!replica) return nothing;
  const older = replica.version && replica.version < newest ? ", older" : "";
  const missing = replica.in_sync === false ? "; it still fetches what it missed" : "";
  const expires = replica.expires_unix_ms ? `, until ${clock(replica.expires_unix_ms)}` : "";
  const hinted = replica.hinted?.length ? `; keeps it for ${replica.hinted.join(", ")}` : "";
  const version = replica.version ? html` <code class="version">${replica.version}</code>` : nothing;
  return html` ${quiet(`${STATES[replica.state] ?? replica.state}${older}${expires}${hinted}${missing}`)}${version}`;
}
