/** What the top of the page leaves out: the other findings in full, the rest of its evidence, and the open ports. */

import { html } from "./vendor/lit-html.js";
import { evidenceRoom } from "./banner.js";
import { evidenceList, findingDetails, findingLine } from "./findings.js";
import { listed } from "./names.js";
import { quiet, withFlags } from "./parts.js";

export function health({ finding: lead }, { link: { gathered, outdatedS } }) {
  const others = (gathered?.findings ?? []).filter((finding) => finding !== lead);
  const evidence = lead ? lead.evidence.slice(evidenceRoom(lead)) : [];
  const items = [
    ...(evidence.length ? [html`<li><dl class="details">${evidenceList("Evidence for the headline", evidence)}</dl></li>`] : []),
    ...others.map((finding) => findingLine(finding, findingDetails(finding))),
    ...exposures(gathered?.nodes ?? []),
  ];
  if (items.length) return html`<ul>${items}</ul>`;
  if (outdatedS !== null) return quiet("Unknown, because the node does not respond.");
  if (lead) return quiet("Nothing besides the headline.");
  return quiet(gathered ? "No problems or notices." : "Asking the nodes …");
}

function exposures(nodes) {
  const reporters = new Map();
  for (const { id, info } of nodes)
    for (const text of info?.security?.exposures ?? []) reporters.set(text, [...(reporters.get(text) ?? []), id]);
  return [...reporters].map(([text, ids]) => html`<li class="remark"><b>Security</b> ${withFlags(text)} ${quiet(`(${listed(ids)})`)}</li>`);
}
