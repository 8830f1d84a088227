/** The ring: the share of each owner in the first copies and in all copies, and the slots that still have to move. */

import { html, nothing, svg } from "./vendor/lit-html.js";
import { liveCopies } from "./copies.js";
import { listed, nameOf, shortNameOf, sortedIds } from "./names.js";
import { head, named } from "./parts.js";
import { SLOTS, count, percent } from "./words.js";

const CENTRE = 120;
/** Radii of the two bands: all copies inside, first copies outside. */
const BANDS = { replicas: [62, 84], primaries: [88, 116] };
/** The gap between two arcs, in turns. */
const GAP = 0.0025;
/** A longer name stands in the table alone, beside its colour. */
const NAME_CHARACTERS_MAX = 5;
/** An arc that is thinner than this has no room for a name. */
const NAMED_SHARE_MIN = 0.035;

export function ring(known) {
  const { link } = known;
  const document = link.ring;
  if (document === null) return nothing;
  const infos = new Map((link.gathered?.nodes ?? []).filter((node) => node.info).map((node) => [node.id, node.info]));
  const order = sortedIds(document.owners.map((owner) => owner.id));
  const owners = order.map((id) => document.owners.find((owner) => owner.id === id));
  const copies = owners.reduce((sum, owner) => sum + owner.replica_share, 0);
  const dead = new Set(
    link.views.members.filter((row) => ["dead", "left"].includes(row.gossip.state)).map((row) => row.id),
  );
  return html`<div>
    <div class="ring-body">
      ${picture(owners, copies, infos, dead, known)}
      <div class="scroll" tabindex="0" role="group" aria-label="Shares of the ring">
        <table class="shares">
          <thead>
            <tr>
              ${head("owner")}${head("first copies", "number")}${head("all copies", "number")}
              ${head("to fetch", "number")}
            </tr>
          </thead>
          <tbody>
            ${owners.map((owner) => ownerRow(owner, infos.get(owner.id), known))}
          </tbody>
        </table>
      </div>
    </div>
    ${liveCopies(known)}
    <p class="quiet">${remarks(document, infos)}</p>
  </div>`;
}

function ownerRow(owner, info, known) {
  return html`<tr>
    <th scope="row">${named(owner.id, known)}</th>
    <td class="number">${percent(owner.share)}</td>
    <td class="number">${percent(owner.replica_share)}</td>
    <td class="number">${pending(info)}</td>
  </tr>`;
}

function pending(info) {
  if (!Number.isFinite(info?.slots_pending)) return "?";
  return info.slots_pending ? count(info.slots_pending) : "–";
}

function remarks(document, infos) {
  const { pending: joining } = document;
  const leftOut = [...infos.values()].reduce((sum, info) => sum + (info?.copies_left_out ?? 0), 0);
  return [
    joining.length ? `${listed(joining)} ${joining.length > 1 ? "are" : "is"} joining.` : "",
    leftOut ? `The last rebalancing left out ${count(leftOut)} copies for lack of memory.` : "",
    `Each member has ${count(document.virtual_nodes)} virtual nodes.`,
  ].join(" ");
}

function picture(owners, copies, infos, dead, known) {
  const arcs = [];
  let firstFrom = 0;
  let allFrom = 0;
  for (const owner of owners) {
    const colour = known.colourOf(owner.id);
    const share = owner.replica_share / (copies || 1);
    const isDead = dead.has(owner.id) ? "of-the-dead" : "";
    const arc = (kind, [radii, from, to], title) =>
      arcs.push(svg`<path class=${kind} d=${band(radii, from, to)}><title>${nameOf(owner.id)}: ${title}</title></path>`);
    const first = [BANDS.primaries, firstFrom, firstFrom + owner.share];
    arc(`arc ${colour} ${isDead}`, first, `${percent(owner.share)} of the first copies`);
    const every = [BANDS.replicas, allFrom, allFrom + share];
    arc(`arc copies ${colour} ${isDead}`, every, `${percent(owner.replica_share)} of the slots, in whichever copy`);
    const fetching = Math.min(share, (infos.get(owner.id)?.slots_pending ?? 0) / SLOTS / (copies || 1));
    const toFetch = [BANDS.replicas, allFrom + share - fetching, allFrom + share];
    if (fetching > 0) arc("fetching", toFetch, "still to be fetched");
    if (owner.share >= NAMED_SHARE_MIN) arcs.push(name(shortNameOf(owner.id), isDead, firstFrom + owner.share / 2));
    firstFrom += owner.share;
    allFrom += share;
  }
  const label = `First copies: ${owners.map((owner) => `${nameOf(owner.id)} ${percent(owner.share)}`).join(", ")}`;
  return html`<svg class="ring-picture" viewBox="0 0 240 240" role="img" aria-label=${label}>
    <defs>
      <pattern id="hatch" width="5" height="5" patternUnits="userSpaceOnUse" patternTransform="rotate(45)">
        <rect width="2.5" height="5"></rect>
      </pattern>
    </defs>
    ${arcs}
    <text class="ring-count" x=${CENTRE} y=${CENTRE + 2}>${owners.length}</text>
    <text class="ring-word" x=${CENTRE} y=${CENTRE + 20}>${owners.length === 1 ? "owner" : "owners"}</text>
  </svg>`;
}

function name(short, isDead, turn) {
  const [x, y] = point((BANDS.primaries[0] + BANDS.primaries[1]) / 2, turn);
  const text = `${isDead ? "✕ " : ""}${short.length <= NAME_CHARACTERS_MAX ? short : ""}`;
  return svg`<text class="arc-name ${isDead}" x=${x} y=${y + 3.5}>${text}</text>`;
}

/** The outline of a part of a band between two turns, clockwise from the top. */
function band([inner, outer], from, to) {
  if (to - from > 0.999) return `${circle(outer)}${circle(inner)}`;
  const gap = Math.min(GAP, (to - from) / 4);
  const [begin, end] = [from + gap, to - gap];
  const isLarge = end - begin > 0.5 ? 1 : 0;
  const corner = (radius, turn) => point(radius, turn).join(" ");
  const outward = `M${corner(outer, begin)}A${outer} ${outer} 0 ${isLarge} 1 ${corner(outer, end)}`;
  return `${outward}L${corner(inner, end)}A${inner} ${inner} 0 ${isLarge} 0 ${corner(inner, begin)}Z`;
}

function circle(radius) {
  return `M${CENTRE} ${CENTRE - radius}a${radius} ${radius} 0 1 1 -0.01 0Z`;
}

function point(radius, turn) {
  const angle = 2 * Math.PI * turn;
  const rounded = (number) => Number(number.toFixed(2));
  return [rounded(CENTRE + radius * Math.sin(angle)), rounded(CENTRE - radius * Math.cos(angle))];
}
