/** All findings in full, and the ports that are open to anyone. */

import { html } from "./vendor/lit-html.js";
import { findingsOf } from "./banner.js";
import { findingDetails, findingLine } from "./findings.js";
import { listed } from "./names.js";
import { quiet, withFlags } from "./parts.js";

export function health({ link: { gathered } }) {
  const items = [
    ...findingsOf(gathered).map((finding) => findingLine(finding, findingDetails(finding))),
    ...exposures(gathered?.nodes ?? []),
  ];
  return items.length ? html`<ul>${items}</ul>` : quiet(gathered ? "No problems or notices." : "Asking the nodes …");
}

function exposures(nodes) {
  const reporters = new Map();
  for (const { id, info } of nodes)
    for (const text of info?.security?.exposures ?? []) reporters.set(text, [...(reporters.get(text) ?? []), id]);
  return [...reporters].map(([text, ids]) => html`<li class="remark"><b>Security</b> ${withFlags(text)} ${quiet(`(${listed(ids)})`)}</li>`);
}
