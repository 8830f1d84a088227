/** The top of the page: the three answers, and the verdict in words. */

import { html, nothing } from "./vendor/lit-html.js";
import { firstRemark } from "./health.js";
import { SIGNS } from "./parts.js";

export function banner(answered, said, known) {
  const answer = ({ question, level, text }) =>
    html`<div class=${level}>
      <dt>${question}</dt>
      <dd>${text}</dd>
    </div>`;
  return html`<section class="banner ${answered[0].level}" aria-label="Verdict">
    <dl class="answers">${answered.map(answer)}</dl>
    <ul class="lines">
      ${said.lines.map(
        (line) =>
          html`<li class=${line.level}>
            <span class="sign" aria-hidden="true">${SIGNS[line.level]}</span>
            <p>${line.subject ? html`<b>${line.subject}</b>` : nothing}${line.text}</p>
          </li>`,
      )}
    </ul>
    ${said.more ? html`<p class="quiet">and ${said.more} more</p>` : nothing}
    ${said.level === "calm" ? firstRemark("Problem", known.link.gathered?.problems) : nothing}
    ${firstRemark("Notice", known.link.gathered?.notices)}
  </section>`;
}
