/** What is known of one key: first what a read would find, then the content of each of its replicas. */

import { html, nothing } from "./vendor/lit-html.js";
import { databaseButtons } from "./databases.js";
import { nameOf } from "./names.js";
import { keyName, named, quiet } from "./parts.js";
import { typeName } from "./preview.js";
import { clock, count, size } from "./words.js";

const STATES = {
  value: "has a value",
  tombstone: "has a tombstone",
  absent: "has nothing",
  ghost: "remembers only a version",
  "not-in-group": "has the group without this key",
  unreachable: "is unreachable",
};

/** Why a read misses. */
const MISSES = {
  expired: (at) => html`it <b>expired</b> at ${at}`,
  evicted: (at, node) => html`it was <b>evicted</b> at ${at}${node ? `, last by ${node}` : ""}, for lack of memory`,
  deleted: (at, node) => html`it was <b>deleted</b> at ${at}${node ? `, through ${node}` : ""}`,
  flushed: (at) => html`it was <b>flushed</b> at ${at}`,
  unknown: () => html`the cause is <b>not known</b>. It was never written to this database, or too few owners remember`,
};

/**
 * @param found the `key`, its `database`, `slot` and `owners`, and its `explanation` or the `refusal` of that
 * @param elsewhere the other databases in which it has a value
 */
export function keyAnswer({ key, database, slot, owners, explanation, refusal }, elsewhere, known) {
  const replicas = new Map((explanation?.replicas ?? []).map((replica) => [replica.node, replica]));
  const others = [...replicas.keys()].filter((id) => !owners.includes(id));
  const newest = [...replicas.values()].reduce((found, { version }) => (version > found ? version : found), "");
  const holder = (id) => html`<li>${named(id, known)}${held(replicas.get(id), newest)}</li>`;
  const besides = html`<p class="quiet">Other nodes</p>
    <ul class="owners">
      ${others.map(holder)}
    </ul>`;
  const buttons = databaseButtons(elsewhere, (other) => known.askKey(key, other));
  return html`<p class="outcome"><b>${keyName(key)}</b> in db ${database} ${outcome(explanation, refusal)}.</p>
    ${elsewhere.length ? html`<p class="elsewhere">It has a value in ${buttons}.</p>` : nothing}
    ${grouped(explanation?.group)}
    ${missed(explanation?.miss, explanation?.data_loss?.reports.at(-1), explanation?.group)}
    <h3>Slot ${slot}, which ${owners.length ? "belongs to" : "nobody owns"}</h3>
    <ol class="owners">
      ${owners.map(holder)}
    </ol>
    ${others.length ? besides : nothing}`;
}

/** The newest value among the replicas, unless a read would miss. */
export function valueOf(explanation) {
  const values = explanation?.miss ? [] : (explanation?.replicas ?? []).filter(({ state }) => state === "value");
  return values.reduce((newest, replica) => (newest?.version >= replica.version ? newest : replica), null);
}

function outcome(explanation, refusal) {
  if (!explanation) return `cannot be explained${refusal ? `: ${refusal}` : ""}`;
  if (explanation.miss) return html`has <b>no value</b>`;
  const value = valueOf(explanation);
  // Without a quorum, the node names no miss, even if the value is older than a deletion.
  const isRemoval = ({ state }) => state === "tombstone" || state === "not-in-group";
  if (!value || explanation.replicas.some((replica) => isRemoval(replica) && replica.version > value.version))
    return html`<b>cannot be read</b>: too few of its owners answer and are in sync`;
  const until = value.expires_unix_ms ? `, until ${moment(value.expires_unix_ms)}` : "";
  if (!value.type) return `has a value${until}`;
  return html`is a <b>${typeName(value.type)}</b> of <b>${size(value.size_bytes)}</b>${until}`;
}

function grouped(group) {
  if (!group) return nothing;
  const keys = `${count(group.keys)} ${group.keys === 1 ? "key" : "keys"} in ${size(group.size_bytes)}`;
  return html`<p class="group">Its group <b>${keyName(group.name)}</b> has ${group.keys ? keys : "no keys"}.</p>`;
}

function missed(miss, loss, group) {
  if (!miss) return nothing;
  if (miss.cause === "unknown" && group?.keys && !loss)
    return html`<p class="miss">A read misses: it is not in its group, which does not remember the keys that it had.</p>`;
  const told = (MISSES[miss.cause] ?? MISSES.unknown)(moment(miss.unix_ms), nameOf(miss.node));
  return html`<p class="miss">A read misses: ${loss && miss.cause === "unknown" ? perhapsLost(loss) : told}.</p>`;
}

function perhapsLost(report) {
  const what = report.slot_state === "lost" ? "lost all its copies" : "may have lost writes";
  return html`it <b>may have been lost</b> with its nodes. Its slot ${what}, as found at ${moment(report.at_unix_ms)}`;
}

function moment(unixMs) {
  const day = new Date(unixMs).toDateString();
  return `${clock(unixMs)}${day === new Date().toDateString() ? "" : ` on ${day}`}`;
}

/** The content of one node. Versions compare as their texts do. */
function held(replica, newest) {
  if (!replica) return nothing;
  const older = replica.version && replica.version < newest ? ", older" : "";
  const isBehind = replica.in_sync === false && replica.state !== "unreachable";
  const missing = isBehind ? "; it is still catching up" : "";
  const expires = replica.expires_unix_ms ? `, until ${clock(replica.expires_unix_ms)}` : "";
  const hinted = replica.hinted?.length ? `; holds a hint for ${replica.hinted.map(nameOf).join(", ")}` : "";
  const version = replica.version ? html` <code class="version">${replica.version}</code>` : nothing;
  return html` ${quiet(`${STATES[replica.state] ?? replica.state}${older}${expires}${hinted}${missing}`)}${version}`;
}
