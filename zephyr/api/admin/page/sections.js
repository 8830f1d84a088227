/**
 * The sections below the first screen. Each can be folded, and has an address such as `/debug#timeline`.
 *
 * Only its element knows whether it is folded. So an empty section is hidden, and never removed.
 */

import { html, nothing } from "./vendor/lit-html.js";
import { addressOf } from "./parts.js";
import { duration } from "./words.js";

/** The heading has the id `${id}-title`, by which tables and pictures name themselves. */
export function section(link, id, title, kind, content) {
  const warning = link.outdatedS === null ? nothing : html` <b class="out-of-date">Out of date by ${duration(link.outdatedS)}</b>`;
  return html`<section id=${id} class="panel section ${kind}" ?hidden=${content === nothing}>
    <a class="anchor" href=${addressOf(`#${id}`)} aria-label="Link to this section: ${title}" @click=${follow}>#</a>
    <details open>
      <summary><h2 id="${id}-title">${title}</h2>${warning}</summary>
      ${content}
    </details>
  </section>`;
}

export function sectionLink(id, text) {
  return html`<a href=${addressOf(`#${id}`)} @click=${follow}>${text}</a>`;
}

/** Unfold the section that the page's address names, and go there. */
export function revealSection() {
  const target = document.getElementById(location.hash.slice(1));
  if (!target?.matches(".section")) return;
  target.querySelector("details").open = true;
  target.querySelector("summary").focus({ preventScroll: true });
  target.scrollIntoView();
}

/** A link to the present address causes no `hashchange`, but its section may have been folded since. */
function follow(event) {
  if (event.ctrlKey || event.metaKey || event.shiftKey) return;
  event.preventDefault();
  location.hash = event.currentTarget.hash;
  revealSection();
}
