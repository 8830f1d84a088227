/**
 * The events, against time: gossip above, etcd below, changes of the ring across both; and the same as a list.
 *
 * Only this node's timeline is shown: clocks of different nodes are not one.
 */

import { html, nothing, svg } from "./vendor/lit-html.js";
import { repeat } from "./vendor/directives/repeat.js";
import { Frame, LETTER_PX, timeAxis } from "./axes.js";
import { nameOf, shortNameOf, withNames } from "./names.js";
import { head, why, withFlags } from "./parts.js";
import { clock, duration, eventWords, ringChange, sourcesText, withRingChanges } from "./words.js";

const STRETCHES_S = [30, 120, 600, 3600];
/** The share of a stretch that stays free before an incident, and after it. */
const MARGIN = 0.1;
/** Entries of the list; the whole is at /debug/timeline. */
const LISTED_MAX = 200;
/** Rows of marks in one lane; what does not fit is counted at the end of the last one. */
const ROWS = 4;
const ROW_PX = 21;
const MARK_PX = 17;
const NAME_GAP_PX = 8;
const LANE_NAME_PX = 56;
const EDGE_PX = 12;
const MEMBER_CHARACTERS_MAX = 12;
const HEAD_PX = 24;
const AXIS_PX = 22;
/** Below its rows, a lane has a line for its name, so that no mark covers that. */
const LANE_PX = ROWS * ROW_PX + 22;
const MIDDLE_PX = HEAD_PX + LANE_PX;
const HEIGHT_PX = MIDDLE_PX + LANE_PX + AXIS_PX;
/** A span that is narrower has no room for its name. */
const SPAN_NAMED_PX_MIN = 90;
/** Marks of one kind that begin so close to each other are one. */
const JOINED_PX_MAX = 26;
/** Connections and repair are for those who look for them. */
const BACKGROUND = new Set(["node", "repair"]);

export class Timeline {
  frame;
  #changed;
  /** The stretch up to now that the reader has chosen; null for the last incident. */
  #stretchS = null;
  #isAllListed = false;

  constructor(changed) {
    this.#changed = changed;
    this.frame = new Frame(changed);
  }

  show(known) {
    const entries = withRingChanges(known.link.events.values());
    const shown = this.#isAllListed ? entries : entries.filter(isNotable);
    const newest = shown.slice(-LISTED_MAX).reverse();
    const lost = known.link.lostEvents ? `${known.link.lostEvents} earlier entries are no longer kept` : "";
    const incident = incidentRange(known.link);
    const chosenS = this.#stretchS ?? (incident ? null : stretchToLatest(entries, known.link.nowUnixMs));
    const range = chosenS === null ? incident : { endMs: Infinity, stretchS: chosenS };
    const endMs = Math.min(range.endMs, known.link.nowUnixMs);
    const beginMs = endMs - range.stretchS * 1000;
    const within = entries.filter((entry) => entry.at_unix_ms >= beginMs && entry.at_unix_ms <= range.endMs);
    const period = { beginMs, endMs };
    const choose = (seconds) => () => {
      this.#stretchS = seconds;
      this.#changed();
    };
    const choice = (seconds) => {
      const isChosen = String(seconds === chosenS);
      const text = seconds === null ? "Last incident" : duration(seconds);
      return html`<button type="button" aria-pressed=${isChosen} @click=${choose(seconds)}>${text}</button>`;
    };
    const toggle = () => {
      this.#isAllListed = !this.#isAllListed;
      this.#changed();
    };
    return html`<div class="beside-title">
        <div class="choice" role="group" aria-label="Time range">
          ${incident ? choice(null) : nothing}${STRETCHES_S.map(choice)}
        </div>
      </div>
      <div class="timeline-picture">${this.frame.widthPx > 0 ? this.#picture(entries, within, period, known) : nothing}</div>
      ${legend(within)}
      <div class="scroll events" tabindex="0" role="group" aria-label="Events, the newest first">
        <table>
          <thead>
            <tr>
              ${head("time")}${head("source")}${head("event")}${head("detail", "wide")}
            </tr>
          </thead>
          <tbody>
            ${repeat(newest, rowKey, (entry) => eventRow(entry, known))}
          </tbody>
        </table>
        ${shown.length === 0 ? html`<p class="quiet">Nothing yet.</p>` : nothing}
      </div>
      <p class="quiet">
        <label>
          <input type="checkbox" .checked=${this.#isAllListed} @change=${toggle} /> list connections and repair, too
        </label>
        ${lost && ` · ${lost}`}
      </p>`;
  }

  #picture(entries, within, period, known) {
    const { beginMs, endMs } = period;
    const { widthPx } = this.frame;
    const x = (atMs) => EDGE_PX + ((atMs - beginMs) / (endMs - beginMs)) * (widthPx - 2 * EDGE_PX);
    const of = (source) => within.filter((entry) => entry.source === source);
    const isLedByGossipAlone = known.link.views.etcd.state === "off";
    const box = `0 0 ${widthPx} ${HEIGHT_PX}`;
    return html`<svg width=${widthPx} height=${HEIGHT_PX} viewBox=${box} role="group" aria-labelledby="timeline-title">
      <rect class="lane" x="0" y=${HEAD_PX} width=${widthPx} height=${LANE_PX - 1} rx="4"></rect>
      <rect class="lane" x="0" y=${MIDDLE_PX + 1} width=${widthPx} height=${LANE_PX - 1} rx="4"></rect>
      ${isLedByGossipAlone ? nothing : spans(entries, beginMs, endMs).map((span) => shaded(span, x))}
      ${timeAxis(period, x, { widthPx, topPx: HEAD_PX, bottomPx: HEIGHT_PX - AXIS_PX })}
      ${ringChanges(within, x, widthPx)}
      <text class="lane-name" x="6" y=${MIDDLE_PX - 7}>gossip</text>
      <text class="lane-name" x="6" y=${MIDDLE_PX + LANE_PX - 6}>etcd</text>
      ${marks(of("gossip"), x, HEAD_PX + 4, widthPx, known)}
      ${marks(of("etcd"), x, MIDDLE_PX + 5, widthPx, known)}
    </svg>`;
  }
}

/** The shortest stretch that holds the last incident; null without one. */
function incidentRange({ gathered, nowUnixMs }) {
  const period = gathered?.overview?.incident_period;
  if (!period) return null;
  const stretchS = stretchFor((period.until_unix_ms ?? nowUnixMs) - period.from_unix_ms);
  return { stretchS, endMs: period.from_unix_ms + (1 - MARGIN) * stretchS * 1000 };
}

function stretchToLatest(entries, nowMs) {
  return stretchFor(nowMs - (entries.findLast(isNotable)?.at_unix_ms ?? nowMs));
}

function stretchFor(lengthMs) {
  return STRETCHES_S.find((seconds) => (1 - 2 * MARGIN) * seconds * 1000 >= lengthMs) ?? STRETCHES_S.at(-1);
}

const isNotable = (entry) => !BACKGROUND.has(entry.source) || eventWords(entry.kind).level === "alarm";

/** An event keeps its row, and so the focus and a click that has begun, when newer ones come above it. */
const rowKey = (entry) => entry.sequence;

function eventRow(entry, known) {
  const { words, level } = eventWords(entry.kind);
  const what = entry.change ? `${words}: ${entry.change}` : words;
  return html`<tr class=${level}>
    <td><time>${clock(entry.at_unix_ms)}</time></td>
    <td class="source">${entry.source}</td>
    <td>
      ${entry.member ? html`<b title="id ${entry.member}">${nameOf(entry.member)}</b>` : nothing} ${what}
      ${entry.kind === "member-dead" ? why(entry.member, known) : nothing}
    </td>
    <td class="wide detail">${withFlags(withNames(entry.detail))}</td>
  </tr>`;
}

/** The meaning of each mark in the picture. Those of all kinds would fill more room than the picture. */
function legend(entries) {
  const kinds = entries.filter((entry) => ["gossip", "etcd"].includes(entry.source)).map((entry) => entry.kind);
  const item = ({ letter, words, level }) =>
    html`<li><span class="mark ${level}" aria-hidden="true">${letter}</span> ${words}</li>`;
  return html`<ul class="legend" aria-label="Legend">
    ${[...new Set(kinds)].map(eventWords).map(item)}
    <li><span class="mark" aria-hidden="true">×2</span> several at once</li>
    <li><span class="mark ring-line" aria-hidden="true">|</span> change of the ring, or flush</li>
    <li><span class="mark shade" aria-hidden="true">&nbsp;</span> gossip or etcd is unavailable</li>
  </ul>`;
}

/** Marks of one lane: each begins at its moment, in the first row where there is room. */
function marks(entries, x, topPx, widthPx, known) {
  const ends = Array(ROWS).fill(-Infinity);
  const drawn = [];
  let crowded = 0;
  for (const group of joined(entries, x)) {
    const [entry] = group;
    const { letter, words, level } = eventWords(entry.kind);
    const whose = group.length > 1 ? `×${group.length}` : shortNameOf(entry.member).slice(0, MEMBER_CHARACTERS_MAX);
    const label = `${letter} ${whose}`.trim();
    const lengthPx = Math.round(label.length * LETTER_PX) + 12;
    const leftPx = Math.min(x(entry.at_unix_ms), widthPx - lengthPx - 2);
    const row = ends.findIndex((endPx) => endPx + 3 <= leftPx);
    if (row < 0) {
      crowded += group.length;
      continue;
    }
    ends[row] = leftPx + lengthPx;
    const place = { leftPx, atPx: x(entry.at_unix_ms), yPx: topPx + row * ROW_PX, lengthPx };
    drawn.push([rowKey(entry), mark(group, { label, words, level }, place, known)]);
  }
  if (crowded) {
    const text = `+${crowded} more in the list`;
    drawn.push(["more", svg`<text class="crowded" x=${widthPx - 6} y=${topPx + LANE_PX - 11}>${text}</text>`]);
  }
  // A mark keeps its element, and so the focus, when older ones leave the lane.
  return repeat(drawn, ([key]) => key, ([, shape]) => shape);
}

/** The entries, those of one kind at about one moment together; each death by itself, since each can be opened. */
function joined(entries, x) {
  const groups = [];
  const open = new Map();
  for (const entry of entries) {
    const group = open.get(entry.kind);
    const isNear = group && x(entry.at_unix_ms) - x(group[0].at_unix_ms) <= JOINED_PX_MAX;
    if (isNear && entry.kind !== "member-dead") {
      group.push(entry);
    } else {
      open.set(entry.kind, [entry]);
      groups.push(open.get(entry.kind));
    }
  }
  return groups;
}

function mark(group, { label, words, level }, { leftPx, atPx, yPx, lengthPx }, known) {
  const [entry] = group;
  const title = group
    .map((each) => `${clock(each.at_unix_ms)} ${nameOf(each.member)} ${words}${each.detail ? `: ${withNames(each.detail)}` : ""}`)
    .join("\n");
  const shape = svg`
    <line class="moment" x1=${atPx} x2=${atPx} y1=${yPx} y2=${yPx + MARK_PX}></line>
    <rect x=${leftPx} y=${yPx} width=${lengthPx} height=${MARK_PX} rx="3"></rect>
    <text x=${leftPx + 5} y=${yPx + 12.5}>${label}</text>
    <title>${title}</title>`;
  if (entry.kind !== "member-dead") return svg`<g class="event ${level}">${shape}</g>`;
  const open = () => known.openCertificate(entry.member);
  const press = (event) => {
    if (event.key === "Enter" || event.key === " ") {
      event.preventDefault();
      open();
    }
  };
  const name = `${label}: declared dead at ${clock(entry.at_unix_ms)}, show its death certificate`;
  return svg`
    <g class="event opens ${level}" role="button" tabindex="0" aria-label=${name} @click=${open} @keydown=${press}>
      ${shape}
    </g>`;
}

/** Lines across both lanes. A change without room for its name shares the name of the change before it. */
function ringChanges(entries, x, widthPx) {
  const lengthPx = (group) => groupName(group).length * LETTER_PX;
  const leftPx = (group) => Math.max(2, Math.min(x(group[0].at_unix_ms), widthPx - lengthPx(group)));
  const groups = [];
  for (const entry of entries.filter((item) => item.source === "ring")) {
    let group = [entry];
    // A name at the right edge grows to the left, and may reach several before it.
    while (groups.length && leftPx(groups.at(-1)) + lengthPx(groups.at(-1)) + NAME_GAP_PX > leftPx(group))
      group = [...groups.pop(), ...group];
    groups.push(group);
  }
  return groups.map(
    (group) => svg`
      ${group.map((entry, number) => ringLine(entry, x(entry.at_unix_ms), number === 0))}
      <text class="ring-change-name" x=${leftPx(group)} y="13">${groupName(group)}</text>`,
  );
}

function ringLine(entry, atPx, isNamed) {
  const { words, level } = eventWords(entry.kind);
  return svg`<g class="ring-change ${level}">
    <line x1=${atPx} x2=${atPx} y1=${isNamed ? HEAD_PX - 7 : HEAD_PX} y2=${HEIGHT_PX - AXIS_PX}></line>
    <title>${clock(entry.at_unix_ms)} ${words}: ${withNames(entry.detail)}</title>
  </g>`;
}

/** One name for what happened to the ring at about one moment. */
function groupName(group) {
  const changes = group.filter((entry) => entry.after);
  const record = group.findLast((entry) => entry.kind === "ring-record");
  const others = group.filter((entry) => !entry.after && entry.kind !== "ring-record");
  const number = record?.detail.match(/^number (\d+)/)?.[1];
  const change = changes.length ? `: ${ringChange(changes[0].before, changes.at(-1).after)}` : "";
  return [
    changes.length || record ? `ring${number ? ` ${number}` : ""}${change}` : "",
    ...new Set(others.map((entry) => eventWords(entry.kind).words)),
  ]
    .filter(Boolean)
    .join(", ");
}

/** When one membership source, or none, confirmed the ring. */
function spans(entries, beginMs, endMs) {
  const found = [];
  for (const entry of entries) {
    if (entry.kind !== "authority" || entry.at_unix_ms > endMs) continue;
    const authority = entry.detail.split(" -> ").at(-1);
    if (found.length) found.at(-1).to = entry.at_unix_ms;
    found.push({ from: entry.at_unix_ms, to: endMs, authority });
  }
  return found
    .filter((span) => span.authority !== "both" && span.to > beginMs)
    .map((span) => ({ ...span, from: Math.max(span.from, beginMs) }));
}

function shaded({ from, to, authority }, x) {
  const lengthPx = Math.max(2, x(to) - x(from));
  const name = sourcesText(authority);
  const namePx = Math.max(x(from) + 4, LANE_NAME_PX);
  return svg`
    <rect class="span" x=${x(from)} y=${HEAD_PX} width=${lengthPx} height=${2 * LANE_PX}>
      <title>${name}</title>
    </rect>
    <text class="span-name" x=${namePx} y=${MIDDLE_PX - 7}>${x(to) - namePx >= SPAN_NAMED_PX_MIN ? name : ""}</text>`;
}
