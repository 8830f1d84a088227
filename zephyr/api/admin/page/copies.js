/** How many live copies the slots have, and how far healing has come. */

import { html, nothing, svg } from "./vendor/lit-html.js";
import { listed, nameOf } from "./names.js";
import { SLOTS, count, duration, isDown, share } from "./words.js";

const LEVELS = { full: "calm", reduced: "watch", "no-quorum": "alarm", none: "gone" };

/** The slots by their number of live copies, the most copies first. They have colours if the node judges them. */
function copyGroups({ gathered, views }) {
  const slotsByCopies = views.ring.owners.length ? (gathered?.slots_by_copies ?? []) : [];
  const level = (copies) => LEVELS[gathered.overview?.copy_states[copies]] ?? "unjudged";
  return slotsByCopies.map((slots, copies) => ({ copies, slots, level: level(copies) })).reverse();
}

function absentOwners(views) {
  return views.members.filter((row) => row.in_ring && isDown(row)).map((row) => row.id);
}

function copiesName(copies) {
  return copies === 0 ? "no live copy" : copies === 1 ? "1 live copy" : `${copies} live copies`;
}

/** The progress of the slowest node that fetches slots, since healing ends with it; and that in words. */
function healing({ gathered, views }) {
  const fetching = (gathered?.nodes ?? []).filter((node) => node.info?.slots_pending > 0);
  const absent = absentOwners(views);
  const wait = `${listed(absent)} ${absent.length > 1 ? "return or leave" : "returns or leaves"} the ring.`;
  if (!fetching.length) return { done: null, text: absent.length ? `Healing begins when ${wait}` : "" };
  const infos = fetching.map((node) => node.info);
  const done = Math.min(...infos.map((info) => Math.max(0, 1 - info.slots_pending / (info.slots_pending_first || 1))));
  const slots = infos.reduce((sum, info) => sum + info.slots_pending, 0);
  const leftS = Math.max(...infos.map((info) => info.copied_in_s ?? Infinity));
  const who = `${listed(fetching.map((node) => node.id))} still ${fetching.length > 1 ? "fetch" : "fetches"}`;
  const left = Number.isFinite(leftS) ? `, for about ${duration(leftS)}` : "";
  const text = `${who} ${count(slots)} slots from the other owners${left}.`;
  return { done, text: absent.length ? `${text} Some may wait until ${wait}` : text };
}

export function liveCopies({ link }) {
  const groups = copyGroups(link);
  const { done, text } = healing(link);
  let from = 0;
  const parts = groups.map(({ slots, level }) => {
    from += slots;
    return svg`<rect class=${level} x=${from - slots} width=${slots} height="1"></rect>`;
  });
  const item = ({ copies, slots, level }) =>
    html`<li class=${slots ? level : "none"}>
      <span class="swatch" aria-hidden="true"></span>${copiesName(copies)}: <b>${count(slots)}</b>
    </li>`;
  const progress = html`<progress value=${done} aria-label="Healing"></progress> <b>${share(done)}</b>:`;
  return html`<div class="live-copies">
    <h3>The ${count(SLOTS)} slots, by the copies that ${nameOf(link.observer)} can reach</h3>
    <svg viewBox="0 0 ${SLOTS} 1" preserveAspectRatio="none" aria-hidden="true">${parts}</svg>
    <ul class="legend">
      ${groups.map(item)}
    </ul>
    <p class="healing">${done === null ? nothing : progress} ${text}</p>
  </div>`;
}
