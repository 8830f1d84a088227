/** The few events that change who serves, as flags above a chart. The timeline has all events. */

import { svg } from "./vendor/lit-html.js";
import { LETTER_PX } from "./axes.js";
import { listed, shortNameOf, sortedIds } from "./names.js";
import { clock, ringChange, withRingChanges } from "./words.js";

export const FLAG_ROW_PX = 18;
const FLAG_PX = 16;
/** Events of one kind that are so close to each other share a flag. */
const JOINED_PX_MAX = 30;
/** Nodes that start within this time have started together. */
const MEETING_MS = 3000;
const NAMED_MAX = 2;
const NAME_CHARACTERS_MAX = 16;

/** Where there is no room for all flags, the earlier kinds get theirs. */
const KINDS = {
  "member-dead": { level: "dead", words: "dead" },
  "etcd-unreachable": { level: "watch", words: "etcd unreachable" },
  "member-left": { level: "plain", words: "left" },
  "member-alive": { level: "calm", words: "came up" },
  "etcd-connected": { level: "calm", words: "etcd back" },
  "ring-changed": { level: "plain", words: "ring" },
};
const RANKS = Object.keys(KINDS);

/** The entries of the timeline that get a flag, and the start of this node if the others ran before it. */
export function milestones(events, { node, members }) {
  const startsMs = new Map(members.map(({ id, epoch }) => [id, epoch]));
  const ownMs = startsMs.get(node);
  const hasJoined = members.some(({ epoch }) => epoch > 0 && epoch < ownMs - MEETING_MS);
  // A node that starts sees each running member "for the first time". One that has restarted since shows no start of then.
  const isMeeting = ({ kind, member, detail, at_unix_ms: atMs }) =>
    kind === "member-alive" &&
    detail.startsWith("at ") &&
    atMs >= ownMs &&
    (startsMs.get(member) > atMs ? atMs < ownMs + MEETING_MS : startsMs.get(member) < ownMs);
  const entries = changes([...events].filter((entry) => !isMeeting(entry)));
  if (hasJoined) entries.push({ kind: "member-alive", member: node, at_unix_ms: ownMs });
  return entries.sort((one, other) => one.at_unix_ms - other.at_unix_ms);
}

function changes(events) {
  const away = new Set();
  let hasRing = false;
  return withRingChanges(events).flatMap((entry) => {
    const { kind, member } = entry;
    hasRing ||= kind === "ring-changed";
    if (kind === "member-alive" && !hasRing) return []; // It is this node that has come up, and meets the others.
    if (kind === "member-dead" || kind === "member-left") away.add(member);
    if (kind === "member-alive") away.delete(member);
    if (kind === "member-refuted") return away.delete(member) ? [{ ...entry, kind: "member-alive" }] : [];
    if (kind === "etcd-unreachable" && away.has(null)) return []; // Only the reason has changed.
    if (kind === "etcd-unreachable") away.add(null);
    if (kind === "etcd-connected" && !away.delete(null)) return [];
    if (kind === "ring-changed" && !entry.after) return [];
    return Object.hasOwn(KINDS, kind) ? [entry] : [];
  });
}

/** A line for each entry, and a flag for each group of them, on whichever side and row is free. Flags never overlap. */
export function flags(entries, x, { rows, widthPx, bottomPx }) {
  const taken = [];
  const lines = [];
  const labels = [];
  for (const group of joined(entries, x).sort(([one], [other]) => RANKS.indexOf(one.kind) - RANKS.indexOf(other.kind))) {
    const [{ kind, at_unix_ms: atMs }] = group;
    const text = flagText(group, (ids) => (ids.length > NAMED_MAX ? `${ids.length} nodes` : ids.map(brief).join(", ")));
    const title = svg`<title>${clock(atMs).slice(0, 8)} ${flagText(group, listed)}</title>`;
    const [atPx, lengthPx] = [Math.round(x(atMs)), Math.round(text.length * LETTER_PX * 0.92) + 10];
    const places = Array.from({ length: rows }, (_, row) => (rows - 1 - row) * FLAG_ROW_PX).flatMap((yPx) =>
      [atPx, atPx - lengthPx].map((leftPx) => ({ yPx, leftPx, rightPx: leftPx + lengthPx })),
    );
    const place = places.find((each) => each.leftPx >= 0 && each.rightPx <= widthPx && !taken.some(touches(each)));
    const { level } = KINDS[kind];
    for (const px of new Set(group.map((entry) => Math.round(x(entry.at_unix_ms))))) {
      const topPx = place && px === atPx ? place.yPx + 1 : rows * FLAG_ROW_PX;
      lines.push(svg`<line class="pole ${level}" x1=${px} x2=${px} y1=${topPx} y2=${bottomPx}>${title}</line>`);
    }
    if (!place) continue;
    taken.push(place);
    labels.push(svg`<g class="flag ${level}">
      <rect x=${place.leftPx} y=${place.yPx + 0.5} width=${lengthPx} height=${FLAG_PX - 1} rx="3"></rect>
      <text x=${place.leftPx + lengthPx / 2} y=${place.yPx + 12}>${text}</text>${title}
    </g>`);
  }
  return [lines.reverse(), labels];
}

const touches = (one) => (other) => one.yPx === other.yPx && one.leftPx < other.rightPx + 3 && other.leftPx < one.rightPx + 3;

const brief = (id) => shortNameOf(id).slice(0, NAME_CHARACTERS_MAX);

function joined(entries, x) {
  const groups = [];
  for (const entry of entries) {
    const group = groups.findLast(([first]) => first.kind === entry.kind);
    if (group && x(entry.at_unix_ms) - x(group[0].at_unix_ms) <= JOINED_PX_MAX) group.push(entry);
    else groups.push([entry]);
  }
  return groups;
}

function flagText(group, named) {
  const [{ kind, before }] = group;
  const { words } = KINDS[kind];
  if (kind === "ring-changed") return `${words}: ${ringChange(before, group.at(-1).after)}`;
  return kind.startsWith("member-") ? `${named(sortedIds(new Set(group.map(({ member }) => member))))} ${words}` : words;
}
