/** What the pictures against time share: their size, and the round values on their axes. */

import { svg } from "./vendor/lit-html.js";
import { clock } from "./words.js";

/** A letter of a label is at most about this wide. */
export const LETTER_PX = 7.2;
const TICKS_APART_PX_MIN = 80;
const TICK_STEPS_S = [5, 10, 15, 30, 60, 120, 300, 600, 900, 1800, 3600];
/** Half the width of the longest name of a tick. */
const TICK_NAME_PX = 28;

/** The size of an element whose picture is drawn in pixels, so that its text is never stretched. */
export class Frame {
  widthPx = 0;
  heightPx = 0;
  #observed = null;
  #observer;

  constructor(changed) {
    this.#observer = new ResizeObserver(([{ contentRect }]) => {
      this.widthPx = Math.round(contentRect.width);
      this.heightPx = Math.round(contentRect.height);
      changed();
    });
  }

  observe(element) {
    if (element === this.#observed || element === null) return;
    this.#observer.disconnect();
    this.#observer.observe(element);
    this.#observed = element;
  }
}

/** Lines at round times of the clock, by which a reader finds the moment in a log. No two have the same name. */
export function timeAxis({ beginMs, endMs }, x, { widthPx, topPx, bottomPx }) {
  const stepS = TICK_STEPS_S.find((seconds) => x(1000 * seconds) - x(0) >= TICKS_APART_PX_MIN) ?? TICK_STEPS_S.at(-1);
  const ticks = [];
  for (let atMs = Math.ceil(beginMs / 1000 / stepS) * stepS * 1000; atMs <= endMs; atMs += 1000 * stepS) {
    const namePx = Math.max(TICK_NAME_PX, Math.min(x(atMs), widthPx - TICK_NAME_PX));
    ticks.push(svg`
      <line class="tick" x1=${x(atMs)} x2=${x(atMs)} y1=${topPx} y2=${bottomPx + 4}></line>
      <text class="tick-name" x=${namePx} y=${bottomPx + 15}>${clock(atMs).slice(0, stepS < 60 ? 8 : 5)}</text>`);
  }
  return ticks;
}

/** The lowest round number that is at least `value`, and whose half is whole. */
export function roundTop(value) {
  const power = 10 ** Math.floor(Math.log10(Math.max(1, value)));
  return [2, 3, 4, 6, 8, 10].map((factor) => factor * power).find((top) => top >= value && top % 2 === 0);
}
