/** Small charts of a value over time. They stretch to the size that the style sheet gives them. */

import { html, svg } from "./vendor/lit-html.js";

const HEIGHT = 100;
/** Room for the line's thickness at the top and the bottom. */
const EDGE = 4;

/**
 * A line above a filled area, from 0 to `top`, with gaps where a value is null.
 *
 * @param {(number|null)[]} values evenly spaced in time
 * @param {{top: number, label: string, kind: string, marks?: number[]}} options `marks` are indexes of deaths
 */
export function chart(values, { top, label, kind, marks = [] }) {
  const y = (value) => (HEIGHT - EDGE - (HEIGHT - 2 * EDGE) * Math.min(1, value / (top || 1))).toFixed(1);
  const lines = runs(values).map(({ from, run }) => ({
    from,
    to: from + run.length - 1,
    path: `M${from} ${y(run[0])}${run.map((value, index) => `L${from + index} ${y(value)}`).join("")}`,
  }));
  const box = `0 0 ${values.length - 1} ${HEIGHT}`;
  return html`<svg class="chart ${kind}" viewBox=${box} preserveAspectRatio="none" role="img" aria-label=${label}>
    <path class="area" d=${lines.map(({ from, to, path }) => `${path}L${to} ${HEIGHT}H${from}Z`).join("")}></path>
    <path class="line" d=${lines.map(({ path }) => path).join("")}></path>
    ${marks.map((index) => svg`<line class="death" x1=${index} x2=${index} y1="0" y2=${HEIGHT}></line>`)}
  </svg>`;
}

/** The stretches without a gap. */
export function runs(values) {
  const found = [];
  values.forEach((value, index) => {
    if (value === null) return;
    if ((values[index - 1] ?? null) === null) found.push({ from: index, run: [] });
    found.at(-1).run.push(value);
  });
  return found;
}
