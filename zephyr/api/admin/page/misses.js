/** Why reads miss: the misses of the cluster by cause, and the conclusion that the node has drawn. */

import { html, nothing, svg } from "./vendor/lit-html.js";
import { sectionLink } from "./sections.js";
import { count, share } from "./words.js";

const NAMES = { expired: "expired", evicted: "evicted", deleted: "deleted", flushed: "flushed", unknown: "not known" };

export function misses({ link }) {
  const summary = link.gathered?.misses;
  const rows = Object.keys(NAMES).map((cause) => [cause, summary?.causes[cause] ?? 0]);
  const total = rows.reduce((sum, [, number]) => sum + number, 0);
  if (!total) return nothing;
  let until = 0;
  const parts = rows.map(([cause, number]) => {
    until += number / total;
    return svg`<rect class=${cause} x=${until - number / total} width=${number / total} height="1"></rect>`;
  });
  const item = ([cause, number]) =>
    html`<li class=${number ? cause : "none"}>
      <span class="swatch" aria-hidden="true"></span>${NAMES[cause]}: <b>${share(number / total)}</b>
    </li>`;
  const step = summary.needs_memory ? html`First see ${sectionLink("prefixes", "what fills the memory")}.` : nothing;
  return html`<div class="beside-title">
      <p class="quiet">
        ${count(total)} ${total > 1 ? "misses" : "miss"}
        ${summary.is_recent ? "in the last minute" : "since the nodes started"}
      </p>
    </div>
    <svg viewBox="0 0 1 1" preserveAspectRatio="none" aria-hidden="true">${parts}</svg>
    <ul class="legend">
      ${rows.map(item)}
    </ul>
    ${summary.conclusion ? html`<p class="conclusion"><b>${summary.conclusion}.</b> ${step}</p>` : nothing}`;
}
