/** The top of the page: the three answers, lost data, the latest incident, and the verdict on the present. */

import { html, nothing } from "./vendor/lit-html.js";
import { shortage } from "./copies.js";
import { firstRemark } from "./health.js";
import { lossLines } from "./losses.js";
import { SIGNS, why } from "./parts.js";

/** @param said the verdict; @param told the story, or null */
export function banner(answered, said, told, known) {
  const { views, gathered } = known.link;
  const [cluster, applications] = answered;
  const losses = lossLines(views);
  const lack = told?.tellsShortage ? null : shortage(known.link);
  // A graver one is among the causes.
  const lacks = lack?.level === "watch" ? [{ level: "watch", text: `${lack.title}. ${lack.text}` }] : [];
  // The notices may be a moment older than the view, and a report grows.
  const shown = [...losses, ...lossLines(gathered?.nodes.find(({ id }) => id === views.node)?.views)];
  const notices = gathered?.notices?.filter((notice) => !shown.some(({ text }) => text === notice));
  const lines = (kind, some) => (some.length ? html`<ul class=${kind}>${some.map(line)}</ul>` : nothing);
  const line = ({ level, subject, text, accused }) =>
    html`<li class=${level}>
      <span class="sign" aria-hidden="true">${SIGNS[level]}</span>
      <p>${subject ? html`<b>${subject}</b>` : nothing}${text} ${accused ? why(accused, known, "Evidence") : nothing}</p>
    </li>`;
  return html`<section class="banner ${applications.level === "alarm" ? "alarm" : cluster.level}" aria-label="Status">
    <dl class="answers">${answered.map(answer)}</dl>
    ${lines("losses", losses)} ${lines("story", told ? [told] : [])} ${lines("lines", [...lacks, ...said.lines])}
    ${said.more ? html`<p class="quiet">and ${said.more} more</p>` : nothing}
    ${said.level === "calm" ? firstRemark("Problem", gathered?.problems) : nothing} ${firstRemark("Notice", notices)}
  </section>`;
}

function answer({ question, level, text }) {
  return html`<div class=${level}>
    <dt>${question}</dt>
    <dd>${text}</dd>
  </div>`;
}
