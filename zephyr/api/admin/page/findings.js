/** A finding of the node's diagnosis, in full or as one line. All its sentences are the node's. */

import { html, nothing } from "./vendor/lit-html.js";
import { SIGNS, addressOf, fact, spoken, withFlags } from "./parts.js";
import { RUNBOOK } from "./runbook.js";
import { sectionLink } from "./sections.js";
import { dated, visible } from "./words.js";

/** The look of each severity, and of the statuses "degraded" and "healthy". */
const LOOKS = {
  critical: { level: "alarm", word: "Critical" },
  warning: { level: "watch", word: "Warning" },
  degraded: { level: "down", word: "Degraded" },
  info: { level: "info", word: "Notice" },
  healthy: { level: "calm", word: "Healthy" },
};
const PAST = { level: "past", word: "Earlier" };
const LOSS = { level: "past loss", word: "Earlier loss", sign: SIGNS.watch };

/** A severity of a later release needs a look. */
export function lookOf(severity) {
  return LOOKS[severity] ?? LOOKS.warning;
}

/** Colours describe the present. A past finding keeps one only if its nodes are still down, or data may still be missing. */
function lookOfFinding({ past, present, code, severity, nodes, returned }) {
  if (!past) return lookOf(severity);
  const isAllBack = severity !== "critical" && returned?.length > 0 && returned.length === nodes.length;
  if (code === "data-loss" && !isAllBack) return LOSS;
  return present ? LOOKS.degraded : PAST;
}

export function findingLine(finding, more = nothing) {
  const { level, word, sign = SIGNS[level] } = lookOfFinding(finding);
  const date = finding.past && finding.since_unix_ms ? html`<time>${dated(finding.since_unix_ms)}</time> ` : nothing;
  return html`<li class="finding ${level}" data-code=${finding.code}>
    <span class="sign" title=${word}><span aria-hidden="true">${sign}</span>${spoken(word)}</span>
    <div>${date}<span class="summary">${prose(finding.summary)}</span> ${more}</div>
  </li>`;
}

export function findingDetails({ next_step: step, impact, evidence, runbook }, evidenceMax = Infinity) {
  return html`<dl class="details">
    ${step ? fact("Next step", html`<p>${prose(step)}</p>${runbookEntry(runbook)}`, "next-step") : nothing}
    ${impact ? fact("For applications", prose(impact), "impact") : nothing}
    ${evidenceList("Evidence", evidence.slice(0, evidenceMax))}
  </dl>`;
}

export function evidenceList(title, sentences) {
  if (!sentences.length) return nothing;
  return fact(title, html`<ul>${sentences.map((text) => html`<li>${prose(text)}</li>`)}</ul>`, "evidence");
}

/** The page has its own copy of the runbook, because an operator may have neither the source nor the internet. */
function runbookEntry(anchor) {
  if (!anchor) return nothing;
  const title = html`Runbook: <code>docs/runbook.md#${anchor}</code>`;
  if (!Object.hasOwn(RUNBOOK, anchor)) return html`<p class="runbook">${title}</p>`; // A later release has made the finding.
  const hasExamples = RUNBOOK[anchor].some(([, content]) => /\bn5\b|10\.0\.0\./.test(content));
  return html`<details class="runbook">
    <summary>${title}</summary>
    ${hasExamples ? html`<p><i>Node names and addresses below are examples: use your own.</i></p>` : nothing}
    ${RUNBOOK[anchor].map(runbookBlock)}
  </details>`;
}

function runbookBlock([kind, content]) {
  return kind === "commands" ? html`<pre>${content}</pre>` : html`<p class=${kind}>${prose(content)}</p>`;
}

/** A sentence, with its flags and what it has in backticks set as code. */
export function prose(text) {
  return visible(text)
    .split(/`([^`]+)`/)
    .map((part, index) => (index % 2 ? code(part) : unbroken(part)));
}

/** An address within this page is a link. */
function code(text) {
  const [, id] = /^\/debug#([a-z]+)$/.exec(text) ?? [];
  const shown = html`<code>${text}</code>`;
  if (text.startsWith("/debug#key=")) return html`<a href=${addressOf(text.slice("/debug".length))}>${shown}</a>`;
  return id ? sectionLink(id, shown) : shown;
}

/** Names and flags do not break at their hyphens. */
function unbroken(text) {
  return text.split(/(\S+)/).map((word) => (word.includes("-") ? html`<span class="word">${withFlags(word)}</span>` : word));
}
