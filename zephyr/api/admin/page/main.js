/**
 * The page: what is known, as its parts show it, drawn anew when something changes.
 *
 * Decides when to draw and what a reader has chosen (paused, which stretch of time, which key, which certificate).
 */

import { html, nothing, render } from "./vendor/lit-html.js";
import { ownUrl } from "./addresses.js";
import { banner, headline } from "./banner.js";
import { KeyBrowser } from "./browser.js";
import { causes } from "./causes.js";
import { Certificates } from "./certificate.js";
import { keyCounts } from "./databases.js";
import { facts } from "./facts.js";
import { figures } from "./figures.js";
import { health } from "./health.js";
import { KeyBox } from "./key.js";
import { Link } from "./link.js";
import { matrix } from "./matrix.js";
import { misses } from "./misses.js";
import { learnNames, nameOf } from "./names.js";
import { nearCaches } from "./near-caches.js";
import { keyFigures, lastIncident, nodeTable } from "./overview.js";
import { quiet } from "./parts.js";
import { slowest, troubles } from "./requests.js";
import { ring } from "./ring.js";
import { revealSection, section, sectionLink } from "./sections.js";
import { Timeline } from "./timeline.js";
import { Traffic } from "./traffic.js";
import { isDown, isRestarting, visible } from "./words.js";

/** Ages and the timeline move although nothing happens. */
const TICK_MS = 1000;
/** Colours of members; beyond so many they are used again, and the names tell. */
const COLOURS = 10;
const SHORTCUTS = ["Matrix", "Health", "Timeline", "Ring", "Load", "Errors", "Slow", "Keys"];
const TITLE_SIGNS = { calm: "", info: "", down: "↓ ", watch: "! ", alarm: "!! ", lost: "? " };

const root = document.getElementById("page");
root.replaceChildren();
const spoken = document.getElementById("spoken");
const link = new Link(draw);
const timeline = new Timeline(draw);
const traffic = new Traffic(draw);
const keyBox = new KeyBox(link, draw);
const askKey = (encoded, database) => keyBox.choose(encoded, String(database));
const keyBrowser = new KeyBrowser(link, draw, askKey);
const certificates = new Certificates(link, draw);
const chosen = { isPaused: false, areGoneShown: false };
const colours = new Map();
let down = new Map();
/** What the parts were last drawn from. It stays while the page is paused. */
let known = null;
/** The topic of the headline that screen readers were last told. */
let spokenTopic = "";
let isDrawAsked = false;
let wasOutdated = false;
/** Whether the sections have had their content. Before that, a link to one would end at the wrong place. */
let isLaidOut = false;

/** A member keeps its colour as long as the page is open. Those that do not run have two colours of their own. */
function colourOf(id) {
  if (!colours.has(id)) colours.set(id, colours.size % COLOURS);
  const row = down.get(id);
  if (row) return row.gossip.state === "dead" && !isRestarting(row) ? "member-dead" : "member-stopped";
  return `member-${colours.get(id)}`;
}

function draw() {
  if (isDrawAsked) return;
  isDrawAsked = true;
  requestAnimationFrame(() => {
    isDrawAsked = false;
    if (link.views === null) {
      const text = link.trouble ? `The node is not responding yet: ${link.trouble}.` : "Asking the node …";
      render(html`<p class="starting">${text}</p>`, root);
      return;
    }
    // A paused page must not look current while its node is gone, nor outdated once that is back.
    if (!chosen.isPaused || link.outdatedS !== null || wasOutdated) drawCluster();
    wasOutdated = link.outdatedS !== null;
    // These answer the reader also while the page is paused.
    render(header(), root.querySelector(".top-holder"));
    certificates.draw();
    keyBox.draw(root.querySelector(".key"), known);
    keyBrowser.draw(root.querySelector(".browser-holder"), known.keyCounts);
    if (!isLaidOut && link.gathered !== null && link.ring !== null) {
      isLaidOut = true;
      followAddress();
    }
  });
}

function drawCluster() {
  learnNames([...link.views.members, ...(link.gathered?.overview?.members ?? [])]);
  down = new Map(link.views.members.filter(isDown).map((row) => [row.id, row]));
  link.views.members.forEach((row) => colourOf(row.id)); // In their order, whoever is drawn first.
  const openCertificate = (id) => certificates.open(id);
  const membership = [link.views.ring.digest, ...down.keys()].join(" ");
  known = { link, colourOf, chosen, draw, openCertificate, askKey, keyCounts: keyCounts(link), membership };
  const top = headline(link);
  render(page(top, link.gathered?.overview), root);
  timeline.frame.observe(root.querySelector(".timeline-picture"));
  traffic.fit(root.querySelector(".traffic-picture"));
  document.title = `${TITLE_SIGNS[top.level]}${link.views.cluster} · ${nameOf(link.observer)} · ZephyrCache`;
  if (spokenTopic !== top.topic) spoken.textContent = `${top.word}: ${visible(top.text)}`;
  spokenTopic = top.topic;
}

function page(top, overview) {
  return html`<div class="top-holder"></div>
    <main id="main" class=${link.outdatedS === null ? "" : "outdated"}>
      ${banner(top, known)} ${keyFigures(overview)}
      <div class="first-columns">
        ${nodeTable(overview, known)} ${traffic.show(top, known)}
        <div class="side">
          ${lastIncident(overview?.story, known)} ${causes(known)}
          <section class="panel key"></section>
        </div>
      </div>
      ${section(link, "matrix", "Members, as each node sees them", "matrix", matrix(known))}
      ${section(link, "health", "Health", "health", health(top, known))}
      ${section(link, "timeline", "Timeline", "timeline", timeline.show(known))}
      ${section(link, "ring", "The ring", "ring", html`<div class="columns">${ring(known)} ${facts(known)}</div>`)}
      ${section(link, "load", "Load of the cluster and of each node", "figures", figures(known))}
      ${section(link, "misses", "Why reads miss", "misses", misses(known))}
      ${section(link, "near-caches", "Near caches", "near-caches", nearCaches(known))}
      ${section(link, "errors", "Refused and failed requests", "troubles", troubles(known))}
      ${section(link, "slow", "Slowest and largest requests", "slowest", slowest(known))}
      ${section(link, "keys", "Browse keys", "browser", html`<div class="browser-holder"></div>`)}
    </main>
    <footer>
      <p>
        The same as JSON: <a href=${ownUrl("/debug/views")}>views</a>, <a href=${ownUrl("/debug/cluster")}>cluster</a>,
        <a href=${ownUrl("/debug/history")}>history</a>, <a href=${ownUrl("/debug/ring")}>ring</a>,
        <a href=${ownUrl("/debug/timeline")}>timeline</a>, <a href=${ownUrl("/info")}>info</a>;
        <a href=${ownUrl("/metrics")}>metrics</a> for Prometheus.
      </p>
    </footer>`;
}

function header() {
  const { views } = link;
  const self = link.gathered?.nodes.find((node) => node.id === link.observer);
  const [level, state] = linkState();
  return html`<header>
    <h1><img src=${ownUrl("/debug/page/icon.svg")} alt="" width="22" height="22" />ZephyrCache</h1>
    <p class="seen">
      cluster <b>${views.cluster}</b>, as <b>${nameOf(link.observer)}</b> sees it
      ${self?.info ? quiet(`· ${self.http} · ${self.info.version}`) : nothing}
    </p>
    <nav aria-label="Sections">${SHORTCUTS.map((name) => sectionLink(name.toLowerCase(), name))}</nav>
    <p class="state ${level}"><span class="dot" aria-hidden="true"></span>${chosen.isPaused && level !== "lost" ? "paused" : state}</p>
    <button type="button" title="Stop or resume refreshing this page" aria-pressed=${String(chosen.isPaused)} @click=${togglePause}>
      ${chosen.isPaused ? "Resume" : "Pause"}
    </button>
  </header>`;
}

function linkState() {
  if (link.outdatedS !== null) return ["lost", "no response"];
  return link.isFollowing ? ["calm", "live"] : ["watch", "polling"];
}

/** `#prefixes` is a question to the key browser. It leaves the address, so that its link can be followed again. */
function followAddress() {
  const asksPrefixes = isLaidOut && location.hash === "#prefixes";
  if (asksPrefixes) history.replaceState(null, "", "#keys");
  revealSection();
  if (asksPrefixes) void keyBrowser.showPrefixes();
}

function togglePause() {
  chosen.isPaused = !chosen.isPaused;
  draw();
}

document.addEventListener("visibilitychange", () => (document.hidden ? link.stop() : link.start()));
addEventListener("hashchange", followAddress);
addEventListener("resize", draw);
setInterval(draw, TICK_MS);
if (!document.hidden) link.start();
draw();
