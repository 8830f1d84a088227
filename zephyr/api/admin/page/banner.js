/** The top of the page: the three answers, and the verdict in words. */

import { html, nothing } from "./vendor/lit-html.js";
import { SIGNS } from "./parts.js";
import { listed } from "./words.js";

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
    ${said.level === "calm" ? health(known.link.gathered?.problems ?? []) : nothing}
    ${notices(known.link.gathered?.nodes ?? [])}
    ${stateFiles(known.link.gathered?.nodes ?? [])}
  </section>`;
}

/** What `zephyr health --cluster` says where the verdict has no complaint. */
function health([first, ...others]) {
  const more = others.length ? `, and ${others.length} more` : "";
  return first ? html`<p class="problems"><b>Health</b> ${first}${more}</p>` : nothing;
}

/** What the nodes add to health. It takes one line, so that the key box stays on the first screen. */
function notices(nodes) {
  const idsByText = new Map();
  for (const { id, info } of nodes)
    for (const text of info?.notices ?? []) idsByText.set(text, [...(idsByText.get(text) ?? []), id]);
  const [first, ...others] = [...idsByText].map(([text, ids]) => `${ids.join(", ")}: ${text}`);
  if (!first) return nothing;
  if (!others.length) return html`<p class="notices"><b>Notice</b> ${first}</p>`;
  return html`<details class="notices">
    <summary><b>Notice</b> ${first}, and ${others.length} more</summary>
    <ul>
      ${others.map((text) => html`<li>${text}</li>`)}
    </ul>
  </details>`;
}

/** What each node's state file has lost or waits for, and what is wrong with its folder. */
function stateFiles(nodes) {
  const lines = nodes.flatMap(({ id, info }) => {
    const { losses = [], problems = [], notices = [], waiting_values: count, waiting_for: absent } = info?.state_file ?? {};
    const waiting = count ? [`${count} saved values wait for ${listed(absent) || "other owners"}`] : [];
    const texts = [...problems, ...waiting, ...losses.map((loss) => `data was lost: ${loss}`), ...notices];
    return texts.map((text) => html`<li><b>State file of ${id}</b> ${text}</li>`);
  });
  return lines.length ? html`<ul class="state-files" aria-label="State files">${lines}</ul>` : nothing;
}
