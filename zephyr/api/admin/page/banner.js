/**
 * The top of the page: the leading finding with its next step, a line for each other present fault, and a few more.
 *
 * The node makes the diagnosis. The page knows only one thing better: that it has none, or an outdated one.
 */

import { html, nothing } from "./vendor/lit-html.js";
import { findingDetails, findingLine, lookOf, prose } from "./findings.js";
import { nameOf } from "./names.js";
import { SIGNS, quiet } from "./parts.js";
import { sectionLink } from "./sections.js";
import { dated, duration, isDown } from "./words.js";

/** More of these would push the nodes off the first screen. The section "Health" has the rest. A fault is never left out. */
const CURRENT_LINES_MAX = 2;
const PAST_LINES_MAX = 2;
const EVIDENCE_MAX = 2;
const OTHER_PAGES_MAX = 5;
/** As in style.css. */
const PHONE = matchMedia("(max-width: 560px)");

/**
 * @returns {{level: string, word: string, text: string, topic: string, finding?: object, hint?: string, others?: object[]}}
 * `topic` stays the same while only figures in the text change
 */
export function headline(link) {
  const unknown = (topic, text, hint) => ({ level: "lost", word: "Unknown", topic, text, hint });
  const { gathered } = link;
  const node = nameOf(link.observer);
  if (link.isLockedOut) return unknown("token", `${node} does not accept this browser's token`, "Reload the page to sign in.");
  if (link.outdatedS !== null) {
    const text = `${node} has not responded for ${duration(link.outdatedS)}`;
    const fault = gathered?.lead ?? gathered?.findings.find(({ past }) => !past);
    const last = fault ? `, which said: ${fault.summary}` : "";
    const others = link.views.members.filter((row) => row.id !== link.observer && row.http && !isDown(row));
    return { ...unknown("outdated", text, `This page shows its last response${last}.`), others };
  }
  if (gathered === null) return unknown("asking", "Asking the nodes …");
  const { status, summary } = gathered.overview;
  const finding = gathered.findings.find((each) => each.summary === summary) ?? gathered.lead;
  const topic = finding ? [status, finding.code, ...finding.nodes].join(" ") : summary;
  return { ...lookOf(status), text: summary, topic, finding };
}

export function banner({ level, word, text, finding, hint, others = [] }, { link }) {
  const since = finding?.since_unix_ms ? quiet(`since ${dated(finding.since_unix_ms)}`) : nothing;
  return html`<section class="banner ${level}" aria-label="Status" data-code=${finding?.code ?? nothing}>
    <div class="headline">
      <p class="status"><span aria-hidden="true">${SIGNS[level]}</span> <b>${word}</b></p>
      <h2>${prose(text)}</h2>
      ${since}
    </div>
    ${hint ? html`<p class="hint">${prose(hint)} ${otherPages(others)}</p>` : nothing} ${finding ? details(finding) : nothing}
    ${link.outdatedS === null ? otherLines(link.gathered, finding) : nothing}
  </section>`;
}

/** Links to the same page at other nodes. The browser may not reach their addresses, so it shows them too. */
function otherPages(rows) {
  const linked = ({ id, http }, index) =>
    html`${index ? ", " : ""}<a href="${location.protocol}//${http.replace(/^https?:\/\//, "")}/debug">${nameOf(id)}</a> ${quiet(`(${http})`)}`;
  return rows.length ? html`Open it at another node: ${rows.slice(0, OTHER_PAGES_MAX).map(linked)}.` : nothing;
}

function details(finding) {
  const room = evidenceRoom(finding);
  const link = finding.evidence.length && !room ? html`<p class="to-evidence">${sectionLink("health", "Show the evidence")}</p>` : nothing;
  return [findingDetails(finding, room), link];
}

/** How many sentences of evidence stand at the top. On a phone, the card of a blamed node must stay on the first screen. */
export function evidenceRoom({ nodes }) {
  if (!PHONE.matches) return EVIDENCE_MAX;
  return nodes.length ? 0 : 1;
}

/** The present and the past have their own room, so that neither hides the other. */
function otherLines(gathered, worst) {
  const findings = (gathered?.findings ?? []).filter((finding) => finding !== worst);
  const faults = findings.filter(({ present }) => present);
  const rest = findings.filter(({ present }) => !present);
  const shown = [
    ...faults,
    ...rest.filter(({ past }) => !past).slice(0, Math.max(0, CURRENT_LINES_MAX - faults.length)),
    ...rest.filter(({ past }) => past).slice(0, PAST_LINES_MAX),
  ];
  if (!shown.length) return nothing;
  const hidden = findings.length - shown.length;
  const more = sectionLink("health", hidden ? `${hidden} more` : "Details");
  // A fault's next step must be the only one.
  const step = ({ next_step: text }) => (text && !worst ? quiet(html`· ${prose(text)}`) : nothing);
  return html`<ul class="lines">
    ${shown.map((finding) => findingLine(finding, [step(finding), finding === shown.at(-1) ? more : nothing]))}
  </ul>`;
}
