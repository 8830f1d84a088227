/** The problems and notices of `/cluster/health`, and the ports that are open to anyone. */

import { html, nothing } from "./vendor/lit-html.js";
import { quiet } from "./parts.js";
import { sectionLink } from "./sections.js";
import { listed } from "./words.js";

export function health({ link: { gathered } }) {
  const kinds = { Problem: gathered?.problems, Notice: gathered?.notices, Security: exposures(gathered?.nodes ?? []) };
  const items = Object.entries(kinds).flatMap(([kind, texts = []]) =>
    texts.map((text) => html`<li class="remark"><b>${kind}</b> ${text}</li>`),
  );
  return items.length ? html`<ul>${items}</ul>` : quiet(gathered ? "No problems or notices." : "Asking the nodes …");
}

/** One line for the first screen, which leads to the others. */
export function firstRemark(kind, [first, ...others] = []) {
  const more = others.length ? html`, and ${sectionLink("health", `${others.length} more`)}` : nothing;
  return first ? html`<p class="remark"><b>${kind}</b> ${first}${more}</p>` : nothing;
}

function exposures(nodes) {
  const reporters = new Map();
  for (const { id, info } of nodes)
    for (const text of info?.security?.exposures ?? []) reporters.set(text, [...(reporters.get(text) ?? []), id]);
  return [...reporters].map(([text, ids]) => html`${text} ${quiet(`(${listed(ids)})`)}`);
}
