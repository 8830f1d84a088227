/** The chart of the first screen, which shows when trouble began: requests and their errors or the hit ratio, and changes of membership. */

import { html, nothing, svg } from "./vendor/lit-html.js";
import { Frame, roundTop, timeAxis } from "./axes.js";
import { runs } from "./charts.js";
import { STEP_S, hitRatio } from "./history.js";
import { FLAG_ROW_PX, flags, milestones } from "./milestones.js";
import { quiet } from "./parts.js";
import { clock, count, duration, perSecond, share } from "./words.js";

const STEP_MS = 1000 * STEP_S;
const SCALE_PX = 44;
const AXIS_PX = 18;
const HEIGHT_PX_MIN = 64;
/** The edge of the card. */
const BELOW_PX = 10;
/** A picture that is lower has one row of flags, and no line at half of its scale. */
const ROOMY_PX = 130;
/** One failure among thousands of requests must still be seen. */
const BAR_PX_MIN = 4;
/** The kinds of errors, as they are stacked from the bottom. */
const ERRORS = [
  { name: "failures", word: "failed", meaning: "Valid requests that the cluster did not serve" },
  { name: "refusals", word: "refused", meaning: "Mistakes of clients, such as a wrong token or an unknown command" },
];

/** What the chart can show. `heightOf` is the curve at a step, or null; `errors` are drawn as bars. */
const REQUESTS = {
  name: "Requests",
  title: "Requests and failures",
  empty: "No requests",
  heightOf: (step) => step.requests,
  topOf: (steps) => roundTop(Math.max(0, ...steps.map((step) => Math.max(step.requests, step.failures + step.refusals)))),
  isEmpty: (steps) => steps.every((step) => step.requests + step.failures + step.refusals === 0),
  levelName: (rate) => (rate >= 1e6 ? `${rate / 1e6}M/s` : rate >= 1000 ? `${rate / 1000}k/s` : `${rate}/s`),
  errors: ERRORS,
  legend: requestsLegend,
};
const HIT_RATIO = {
  name: "Hit ratio",
  title: "Hit ratio",
  empty: "No reads",
  heightOf: hitRatio,
  topOf: () => 1,
  isEmpty: (steps) => steps.every((step) => hitRatio(step) === null),
  levelName: share,
  errors: [],
  legend: hitsLegend,
};

export class Traffic {
  #frame;
  #changed;
  /** Where the pointer is, from the picture's left edge; or null. */
  #pointerPx = null;
  /** The figure that the reader has chosen. Until then, the chart shows the one that the headline is about. */
  #chosen = null;

  constructor(changed) {
    this.#changed = changed;
    this.#frame = new Frame(changed);
  }

  /** Follow the size of this element, and let it end with the first screen if the picture can be that low. */
  fit(element) {
    if (element === null) return;
    this.#frame.observe(element);
    const roomPx = Math.floor(innerHeight - element.getBoundingClientRect().top - scrollY) - BELOW_PX;
    element.style.setProperty("--room", `${roomPx >= HEIGHT_PX_MIN ? roomPx : innerHeight}px`);
  }

  show({ finding }, { link }) {
    const { gathered, history } = link;
    if (!gathered?.overview) return nothing;
    const figure = this.#chosen ?? (finding?.code === "thrashing" ? HIT_RATIO : REQUESTS);
    const stretch = history.stretch(gathered.now_unix_ms);
    const period = { beginMs: (stretch.first - 1) * STEP_MS, endMs: gathered.now_unix_ms };
    const x = (atMs) => SCALE_PX + ((atMs - period.beginMs) / (period.endMs - period.beginMs)) * (this.#frame.widthPx - SCALE_PX - 1);
    const steps = history.series(stretch).map((point, index) => {
      const fromMs = period.beginMs + index * STEP_MS;
      return point && { ...point, fromMs, leftPx: x(fromMs), rightPx: x(fromMs + STEP_MS) };
    });
    const known = steps.filter(Boolean);
    const pointed = known.find(({ leftPx, rightPx }) => this.#pointerPx >= leftPx && this.#pointerPx < rightPx);
    const point = (event) => {
      this.#pointerPx = event.type === "pointerleave" ? null : event.clientX - event.currentTarget.getBoundingClientRect().left;
      this.#changed();
    };
    const incident = shownPart(gathered.overview.incident_period, period);
    const when = pointed ? `at ${clock(pointed.fromMs + STEP_MS).slice(0, 8)}` : `in the last ${duration(STEP_S * (stretch.last - stretch.first))}`;
    return html`<section class="panel traffic">
      <div class="panel-head">
        <h2 id="traffic-title">${figure.title} ${quiet(when)}</h2>
        <ul id="traffic-legend" class="legend">${figure.legend(known, pointed)}${incident ? shade() : nothing}</ul>
        ${this.#choice(figure)}
      </div>
      <div class="traffic-picture" @pointermove=${point} @pointerleave=${point}>
        ${this.#frame.widthPx > SCALE_PX ? this.#picture(link, { figure, steps, pointed, incident }, period, x) : nothing}
      </div>
    </section>`;
  }

  #choice(shown) {
    const button = (figure) => {
      const choose = () => {
        this.#chosen = figure;
        this.#changed();
      };
      return html`<button type="button" aria-pressed=${String(figure === shown)} @click=${choose}>${figure.name}</button>`;
    };
    return html`<div class="choice" role="group" aria-label="Figure of the chart">${[REQUESTS, HIT_RATIO].map(button)}</div>`;
  }

  #picture(link, { figure, steps, pointed, incident }, period, x) {
    const { widthPx, heightPx } = this.#frame;
    const isRoomy = heightPx >= ROOMY_PX;
    const events = milestones(link.events.values(), link.views).filter(({ at_unix_ms: at }) => at >= period.beginMs && at <= period.endMs);
    const rows = Math.min(events.length, isRoomy ? 2 : 1);
    const [topPx, bottomPx] = [rows * FLAG_ROW_PX + 6, heightPx - AXIS_PX];
    const known = steps.filter(Boolean);
    const top = figure.topOf(known);
    const y = (value) => bottomPx - (value / top) * (bottomPx - topPx);
    const band = (kind, leftPx, rightPx) =>
      svg`<rect class=${kind} x=${leftPx} y=${topPx} width=${Math.max(0, rightPx - leftPx)} height=${bottomPx - topPx}></rect>`;
    const empty = known.length ? figure.empty : "No figures yet";
    return html`<svg width=${widthPx} height=${heightPx} role="img" aria-labelledby="traffic-title" aria-describedby="traffic-legend">
      ${incident ? band("incident", x(incident.beginMs), x(incident.endMs)) : nothing}
      ${timeAxis(period, x, { widthPx, topPx: bottomPx, bottomPx })}
      ${(isRoomy ? [0, top / 2, top] : [0, top]).map((value) => level(value, figure, y(value), widthPx))}
      ${pointed ? band("pointed", pointed.leftPx, pointed.rightPx) : nothing} ${curve(steps, figure, y)}
      ${flags(events, x, { rows, widthPx, bottomPx })} ${known.map((step) => bars(step, figure, y))}
      ${figure.isEmpty(known) ? svg`<text class="empty" x=${(SCALE_PX + widthPx) / 2} y=${y(top / 4) + 4}>${empty}</text>` : nothing}
    </svg>`;
  }
}

/** The part of the last incident that is within the chart; or null. */
function shownPart(incident, { beginMs, endMs }) {
  if (!incident || (incident.until_unix_ms ?? endMs) <= beginMs) return null;
  return { beginMs: Math.max(beginMs, incident.from_unix_ms), endMs: incident.until_unix_ms ?? endMs };
}

function sumOf(steps, name) {
  return STEP_S * steps.reduce((sum, step) => sum + step[name], 0);
}

/** The rate at the pointer, or else the sum over the whole chart. */
function amount(name, steps, pointed) {
  return pointed ? perSecond(pointed[name]) : count(sumOf(steps, name));
}

function requestsLegend(steps, pointed) {
  const all = { name: "requests", word: "requests", meaning: "Requests of clients, at the nodes that report them" };
  return [all, ...ERRORS].map(
    ({ name, word, meaning }) =>
      html`<li class="${name} ${sumOf(steps, name) ? "" : "none"}" title=${meaning}>
        ${swatch()}<b>${amount(name, steps, pointed)}</b> ${word}
      </li>`,
  );
}

function hitsLegend(steps, pointed) {
  const ratio = hitRatio(pointed ?? { hits: sumOf(steps, "hits"), misses: sumOf(steps, "misses") });
  return [
    html`<li class="ratio">${swatch()}<b>${ratio === null ? "–" : share(ratio)}</b> of the reads hit</li>`,
    ...["hits", "misses"].map((name) => html`<li><b>${amount(name, steps, pointed)}</b> ${name}</li>`),
  ];
}

const swatch = () => html`<span class="swatch" aria-hidden="true"></span>`;
const shade = () => html`<li class="shade">${swatch()}incident</li>`;

function level(value, { levelName }, yPx, widthPx) {
  return svg`
    <line class=${value ? "level" : "tick"} x1=${SCALE_PX} x2=${widthPx} y1=${Math.round(yPx) + 0.5} y2=${Math.round(yPx) + 0.5}></line>
    <text class="level-name" x=${SCALE_PX - 6} y=${value ? yPx + 4 : yPx}>${value ? levelName(value) : "0"}</text>`;
}

/** The figure, with a gap where no node has reported, or where it has no value. */
function curve(steps, { heightOf }, y) {
  return runs(steps.map((step) => (step && heightOf(step) !== null ? step : null))).map(({ run }) => {
    const [first, last] = [run[0], run.at(-1)];
    const middles = run.map((step) => `L${(step.leftPx + step.rightPx) / 2} ${y(heightOf(step))}`).join("");
    const path = `M${first.leftPx} ${y(heightOf(first))}${middles}H${last.rightPx}`;
    return svg`<path class="area" d="${path}V${y(0)}H${first.leftPx}Z"></path><path class="line" d=${path}></path>`;
  });
}

function bars(step, { errors }, y) {
  let basePx = y(0);
  const gapPx = Math.min(2, (step.rightPx - step.leftPx) / 6);
  return errors.filter(({ name }) => step[name] > 0).map(({ name }) => {
    const heightPx = Math.max(BAR_PX_MIN, y(0) - y(step[name]));
    basePx -= heightPx;
    return svg`<rect class="errors ${name}" x=${step.leftPx} y=${basePx} width=${step.rightPx - step.leftPx - gapPx} height=${heightPx}></rect>`;
  });
}
