/** The vocabulary of the page: words for states and events, and formats of figures. */

import { listed, nameOf, shortNameOf, sortedIds } from "./names.js";

export const SLOTS = 16384;

/** Members named in a change of the ring. */
const CHANGED_MAX = 3;
/** How long the last change of the ring is told. */
const CHANGE_TOLD_S = 3600;
/** How long a member that is gone for good is shown without being asked for. */
export const GONE_SHOWN_S = 300;

export const GOSSIP = {
  alive: { letter: "A", word: "alive" },
  suspect: { letter: "S", word: "suspected" },
  dead: { letter: "D", word: "dead" },
  left: { letter: "L", word: "left" },
  unknown: { letter: "U", word: "never seen" },
};
export const ETCD = {
  registered: { letter: "R", word: "registered" },
  absent: { letter: "–", word: "not registered" },
  unreachable: { letter: "?", word: "etcd cannot be reached" },
  off: { letter: "O", word: "no etcd is configured" },
};
export const NOTHING = { letter: "·", word: "nothing known" };

/** Which membership sources a node relies on, and what each authority means, in a few words. */
const SOURCES = { both: "etcd and gossip", etcd: "etcd alone", gossip: "gossip alone", none: "neither etcd nor gossip" };
const AUTHORITIES = {
  both: "etcd stores the ring record, and gossip hears most members",
  etcd: "etcd stores the ring record; gossip hears too few members, or by TCP only",
  gossip: "etcd cannot be reached; the ring is frozen, and gossip hears most members",
  none: "no ring is known yet, or too few of its members are heard",
};

/** No two kinds have the same sign. */
export const EVENTS = {
  "member-alive": ["A", "seen for the first time"],
  "member-suspected": ["S", "suspected"],
  "owner-unfit": ["U", "skipped for updates"],
  "owner-fit": ["u", "runs updates again"],
  "member-dead": ["D", "declared dead"],
  "member-refuted": ["V", "refuted a suspicion"],
  "member-left": ["L", "left"],
  refuted: ["v", "refuted a claim about itself"],
  "foreign-cluster": ["K", "another cluster was refused"],
  "udp-blocked": ["B", "answers by TCP, not by UDP"],
  "name-conflict": ["N", "two processes have the same id"],
  "seed-unresolved": ["?", "a seed's name does not resolve"],
  registration: ["R", "registered"],
  registered: ["r", "registered itself"],
  "registration-gone": ["G", "registration gone"],
  "etcd-connected": ["C", "etcd reached"],
  "etcd-unreachable": ["X", "etcd cannot be reached"],
  "etcd-refuses": ["Q", "etcd refuses to write"],
  "etcd-watch-ended": ["W", "watch ended"],
  "etcd-wiped": ["0", "etcd was wiped"],
  "lease-lost": ["–", "lease lost"],
  "settings-differ": ["≠", "settings differ from the cluster's"],
  "unusable-key": ["R?", "a registration that cannot be read"],
  "ring-proposed": ["P", "new ring proposed"],
  "ring-record": ["#", "new ring record"],
  "flush-proposed": ["f", "flush proposed"],
  flush: ["F", "keys flushed"],
  "ring-changed": ["◯", "ring changed"],
  "data-lost": ["!", "data loss"],
  authority: ["a", "membership sources changed"],
  "saving-unrecorded": ["h", "saving, although the ring record lacks its stop"],
  "handing-off": ["H", "cannot keep its place"],
  "values-dropped": ["d", "dropped values that too few owners confirm"],
  "waiting-for-members": ["w", "waiting for members that may have saved"],
  outvoted: ["O", "outvoted by silent members"],
  "kept-ring-ignored": ["k", "ignored the ring record in its state folder"],
  "state-saved": ["↓", "state saved"],
  "in-sync": ["=", "slots fetched"],
  restored: ["↑", "state file checked"],
  "peer-connected": ["+", "connection made"],
  "peer-disconnected": ["-", "connection ended"],
  overflow: ["…", "earlier entries are no longer kept"],
};
/** A flush travels in the ring's record, but leaves the ring as it is. The page gives it kinds of its own. */
const FLUSH_KINDS = new Map([
  ["ring-proposed", "flush-proposed"],
  ["ring-record", "flush"],
]);
/** The first wording is that of a node of release 0.10 in the same cluster. */
const ONLY_FLUSH = /^number \d+ by \S+: (an operator removed keys|((a client|the token \S+) flushed [^;(]+(; )?)+) ?\(/;
/** Red is kept for what hurts applications. A death need not, and has a colour of its own. */
const EVENT_LEVELS = { "data-lost": "alarm", "member-dead": "dead" };
const WATCHED = new Set([
  "member-suspected",
  "owner-unfit",
  "udp-blocked",
  "foreign-cluster",
  "etcd-watch-ended",
  "registration-gone",
  "etcd-unreachable",
  "etcd-wiped",
  "etcd-refuses",
  "lease-lost",
  "name-conflict",
  "settings-differ",
  "unusable-key",
  "values-dropped",
  "kept-ring-ignored",
  "waiting-for-members",
  "outvoted",
]);

/** A kind of event: its letter, what it means, how grave it is. Kinds of a later version have a letter of their own. */
export function eventWords(kind) {
  const [letter, words] = EVENTS[kind] ?? [kind.slice(0, 1).toUpperCase() || "?", kind.replaceAll("-", " ")];
  return { letter, words, level: EVENT_LEVELS[kind] ?? (WATCHED.has(kind) ? "watch" : "calm") };
}

/** A duration for people: "0.4 s", "42 s", "3 min", "2 h", "5 d". */
export function duration(seconds) {
  if (!Number.isFinite(seconds)) return "?";
  const s = Math.max(0, seconds);
  if (s < 9.95) return `${s.toFixed(1)} s`;
  if (s < 99.5) return `${Math.round(s)} s`;
  if (s < 5400) return `${Math.round(s / 60)} min`;
  if (s < 129600) return `${Math.round(s / 3600)} h`;
  return `${Math.round(s / 86400)} d`;
}

/** A size for people, in binary units: "512 B", "1.4 MiB". */
export function size(bytes) {
  if (!Number.isFinite(bytes)) return "?";
  let value = bytes;
  for (const unit of ["B", "KiB", "MiB", "GiB", "TiB"]) {
    if (value < 1000 || unit === "TiB")
      return unit === "B" || value >= 100 ? `${Math.round(value)} ${unit}` : `${value.toFixed(1)} ${unit}`;
    value /= 1024;
  }
}

/** A count with narrow spaces, at which no line breaks: "12 345". */
export function count(number) {
  return Number.isFinite(number)
    ? Math.round(number)
        .toString()
        .replace(/\B(?=(\d{3})+$)/g, "\u202f")
    : "?";
}

/** An estimated count. More digits would claim what is not known. */
export function rough(number) {
  return count(Number(number.toPrecision(2)));
}

export function percent(share) {
  return Number.isFinite(share) ? `${(100 * share).toFixed(1)} %` : "?";
}

/** A share in whole percent. Only all is "100 %", and only nothing is "0 %". */
export function share(part) {
  if (!Number.isFinite(part)) return "?";
  return `${part > 0 && part < 1 ? Math.min(99, Math.max(1, Math.round(100 * part))) : Math.round(100 * part)} %`;
}

export function perSecond(rate) {
  return `${rate < 9.95 && rate > 0 ? rate.toFixed(1) : count(rate)}/s`;
}

/** The time of a request: "0.25 ms", "12 ms", "1.5 s". */
export function latency(seconds) {
  if (!Number.isFinite(seconds)) return "?";
  const ms = 1000 * seconds;
  return ms >= 999.5 ? duration(seconds) : `${ms >= 9.95 ? Math.round(ms) : Number(ms.toFixed(ms < 1 ? 2 : 1))} ms`;
}

/** Characters that cannot be seen, or that reorder or break the text around them. */
const UNSEEN = /[\p{C}\p{Zl}\p{Zp}\p{Default_Ignorable_Code_Point}]/gu;

/** A client's text, with an escape in place of each such character. */
export function visible(text) {
  return text.replace(UNSEEN, (character) => `\\u{${character.codePointAt(0).toString(16)}}`);
}

/** One character, or one byte that begins none. */
const ESCAPES = /%[C-F][0-9A-F](%[89AB][0-9A-F]){1,3}|%[0-9A-F]{2}/g;

/** The character of an escape. An unseen one, and bytes that are no UTF-8, stay as they are. */
function unescaped(escape) {
  try {
    const text = decodeURIComponent(escape);
    return text === visible(text) ? text : escape;
  } catch {
    return escape;
  }
}

/** Whether a text has something that `readableKey` would have left encoded, at any depth. Each `%` in it is then an escape. */
function hasEscapes(text) {
  return [...text.replace(/%(25)+(?=[0-9A-F]{2})/g, "%").matchAll(ESCAPES)].some(([escape]) => unescaped(escape) === escape);
}

/** A percent-encoded key as its user wrote it. Only beside an escape that stays does `%` stay encoded too. */
export function readableKey(encoded) {
  const plain = encoded.replace(ESCAPES, unescaped);
  return hasEscapes(plain) ? encoded.replace(ESCAPES, (escape) => (escape === "%25" ? escape : unescaped(escape))) : plain;
}

/** The inverse of `readableKey`: the percent-encoded key that a reader means by a text. */
export function typedKey(text) {
  return hasEscapes(text) ? withEscapesKept(text) : encodeURIComponent(text.toWellFormed());
}

/** Percent-encode what is not encoded yet. */
export function withEscapesKept(text) {
  return text.replace(/%[0-9a-f]{2}|./gisu, (part) => (part.length === 3 ? part.toUpperCase() : encodeURIComponent(part.toWellFormed())));
}

/** A moment, as clocks on this machine show it, with milliseconds. */
export function clock(unixMs) {
  if (!Number.isFinite(unixMs)) return "?";
  const at = new Date(unixMs);
  const two = (number) => String(number).padStart(2, "0");
  const ms = String(at.getMilliseconds()).padStart(3, "0");
  return `${two(at.getHours())}:${two(at.getMinutes())}:${two(at.getSeconds())}.${ms}`;
}

/** A moment to the minute, with its day and this machine's time zone: "Jan 5, 16:26 UTC". */
export function dated(unixMs) {
  const parts = { month: "short", day: "numeric", hour: "2-digit", minute: "2-digit", timeZoneName: "short" };
  return new Date(unixMs).toLocaleString("en", { ...parts, hourCycle: "h23" });
}

/** Whether a member is of the past: no membership source and no ring has it. */
export function isGone(row) {
  return ["dead", "left"].includes(row.gossip.state) && !row.in_ring && row.etcd.state !== "registered";
}

/** Whether a member is known not to run. */
export function isDown(row) {
  return ["dead", "left"].includes(row.gossip.state) || isRestarting(row);
}

/** Whether a member has stopped in good order, and keeps its place in the ring. */
export function isRestarting(row) {
  return row.verdict === "restarting";
}

/**
 * The nodes that were asked, and this one, by id. A node that answered has `views`.
 *
 * @param views this node's view; @param gathered what all said a moment ago, or null
 */
export function observers(views, gathered) {
  const said = new Map((gathered?.nodes ?? []).map((node) => [node.id, node]));
  if (!said.has(views.node))
    said.set(views.node, { id: views.node, answered: true, reason: "", took_ms: 0, views, info: null });
  return sortedIds(said.keys()).map((id) => said.get(id));
}

/** The meaning of the authority, for a reader who has never seen that word. */
export function authorityWords(views) {
  const isAlone = views.authority === "gossip" && views.etcd.state === "off";
  return isAlone ? "no etcd is configured" : (AUTHORITIES[views.authority] ?? "");
}

/** The membership sources that an authority stands for: "etcd and gossip". */
export function sourcesText(authority) {
  return SOURCES[authority] ?? authority;
}

function hasRing(ring) {
  return ring.epoch !== "0";
}

/** "ring 7": the ring is a record in etcd, and each change of it raises its number. */
export function ringName(ring) {
  if (!ring.epoch) return "an unknown ring";
  return hasRing(ring) ? `ring ${ring.epoch}` : "no ring";
}

/** Which member changed the ring last, and why: "n1: n3 removed". */
export function ringReason(ring) {
  return ring.why ? `${ring.by}: ${ring.why}` : "";
}

/** The owners that joined and left between two lists; `before` is null if it is unknown. */
export function ringChange(before, after) {
  if (before === null) return `${after.length} ${after.length === 1 ? "owner" : "owners"}`;
  const came = after.filter((id) => !before.includes(id));
  const went = before.filter((id) => !after.includes(id));
  const signs = [...sortedIds(went).map((id) => `−${shortNameOf(id)}`), ...sortedIds(came).map((id) => `+${shortNameOf(id)}`)];
  if (signs.length > CHANGED_MAX)
    return [went.length ? `−${went.length}` : "", came.length ? `+${came.length}` : ""].filter(Boolean).join(" ");
  return signs.join(" ") || "with restarted members";
}

/**
 * The entries of the timeline, each change of the ring with the owners `before` and `after` it and the `change`, and
 * each flush with its own kind.
 */
export function withRingChanges(events) {
  let owners = null;
  return [...events].map((entry) => {
    if (FLUSH_KINDS.has(entry.kind) && ONLY_FLUSH.test(entry.detail))
      return { ...entry, kind: FLUSH_KINDS.get(entry.kind) };
    if (entry.kind !== "ring-changed" || !entry.detail.startsWith("owners: ")) return entry;
    const before = owners;
    owners = entry.detail.slice("owners: ".length).split(", ").filter(Boolean);
    return { ...entry, before, after: owners, change: ringChange(before, owners) };
  });
}

/** Time since the last change of this ring; empty if it is unknown, or too long ago to matter. */
export function lastChange(events, ring, nowUnixMs) {
  // An event can arrive before the view that shows its ring. So the reason must match.
  const reason = ` by ${ringReason(ring)} (`;
  const last = [...events].findLast((entry) => entry.kind === "ring-record" && entry.detail.includes(reason));
  const agoS = last ? (nowUnixMs - last.at_unix_ms) / 1000 : Infinity;
  return agoS < CHANGE_TOLD_S ? `${duration(agoS)} ago` : "";
}

/** Why a member was declared dead, as sentences. A stub has two. */
export function explained(document) {
  const { accusers, exit, suspicion } = document;
  const [accuser, member] = [document.accuser, document.member].map(nameOf);
  if (!suspicion) {
    const heard = clock(document.declared_at_unix_ms);
    return [
      `${accuser} declared ${member} dead; this node heard of it at ${heard}.`,
      `The death certificate is held by ${accuser}, which is unreachable at the moment.`,
    ];
  }
  const [first, ...others] = accusers;
  const lastedS = (document.declared_at_unix_ms - document.suspected_at_unix_ms) / 1000;
  const confirmed = others.length ? `${listed(others)} confirmed that` : "nobody else had to confirm that";
  const lines = [
    document.cause === "exit" ? "Its process exited." : "It did not respond.",
    `${nameOf(first) ?? "Somebody"} suspected it ${duration(lastedS)} before, and ${confirmed}.`,
  ];
  const signs = [exit.refused && "a connection refused", exit.udp_silent && "no answer by UDP"].filter(Boolean);
  const itself = signs.length ? `; ${accuser} itself had ${signs.join(" and ")}` : "";
  if (exit.observers.length) lines.push(`Its exit was seen by ${listed(exit.observers)}${itself}.`);
  if (exit.timeout_s !== null) lines.push(`That cut its suspicion timeout to ${duration(exit.timeout_s)}.`);
  const pauseS = suspicion.own_pause_s;
  if (pauseS) lines.push(`${accuser} itself was paused for ${duration(pauseS)} of that time.`);
  return lines;
}
