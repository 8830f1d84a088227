/**
 * The page: what is known, as its parts show it, drawn anew when something changes.
 *
 * Decides when to draw and what a reader has chosen (paused, which stretch of time, which key, which certificate).
 */

import { html, nothing, render } from "./vendor/lit-html.js";
import { answers, dataLevel } from "./answers.js";
import { banner } from "./banner.js";
import { KeyBrowser } from "./browser.js";
import { causes, findCauses, isSuffered } from "./causes.js";
import { Certificates } from "./certificate.js";
import { keyCounts } from "./databases.js";
import { facts } from "./facts.js";
import { figures } from "./figures.js";
import { health } from "./health.js";
import { KeyBox } from "./key.js";
import { Link } from "./link.js";
import { lossAnswer } from "./losses.js";
import { matrix } from "./matrix.js";
import { misses } from "./misses.js";
import { nearCaches } from "./near-caches.js";
import { quiet } from "./parts.js";
import { slowest, troubles } from "./requests.js";
import { ring } from "./ring.js";
import { revealSection, section, sectionLink } from "./sections.js";
import { story } from "./story.js";
import { Timeline } from "./timeline.js";
import { gravest, isDown, isRestarting, verdict, withoutAges } from "./words.js";

/** Ages and the timeline move although nothing happens. */
const TICK_MS = 1000;
/** Members for whom the matrix has room beside the key box. */
const BESIDE_MEMBERS_MAX = 8;
/** Colours of members; beyond so many they are used again, and the names tell. */
const COLOURS = 10;
const SHORTCUTS = ["Ring", "Health", "Load", "Timeline", "Errors", "Slow", "Keys"];
const TITLE_SIGNS = { calm: "", watch: "! ", alarm: "!! ", lost: "? " };

const root = document.getElementById("page");
root.replaceChildren();
const spoken = document.getElementById("spoken");
const link = new Link(draw);
const timeline = new Timeline(draw);
const keyBox = new KeyBox(link, draw);
const askKey = (encoded, database) => keyBox.choose(encoded, String(database));
const keyBrowser = new KeyBrowser(link, draw, askKey);
const certificates = new Certificates(link, draw);
const chosen = { isPaused: false, areGoneShown: false };
const colours = new Map();
let down = new Map();
/** What the parts were last drawn from. It stays while the page is paused. */
let known = null;
let isDrawAsked = false;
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
    if (!chosen.isPaused) drawCluster();
    // These answer the reader also while the page is paused.
    render(header(), root.querySelector(".top-holder"));
    certificates.draw();
    keyBox.draw(root.querySelector(".key"), known);
    keyBrowser.draw(root.querySelector(".browser-holder"), known.keyCounts);
    if (!isLaidOut && link.gathered !== null && link.ring !== null) {
      isLaidOut = true;
      revealSection();
    }
  });
}

function drawCluster() {
  down = new Map(link.views.members.filter(isDown).map((row) => [row.id, row]));
  link.views.members.forEach((row) => colourOf(row.id)); // In their order, whoever is drawn first.
  const openCertificate = (id) => certificates.open(id);
  const membership = [link.views.ring.digest, ...down.keys()].join(" ");
  known = { link, colourOf, chosen, draw, openCertificate, askKey, keyCounts: keyCounts(link), membership };
  const found = findCauses(known);
  const suffered = found.filter(isSuffered);
  const loss = lossAnswer(link.views);
  const isSuffering = suffered.length > 0 || loss !== null || dataLevel(link) !== "calm";
  const said = verdict(link.views, link.gathered, link, isSuffering);
  const told = story(link);
  const answered = answers(link, said.level, suffered);
  render(page(answered, said, told, found), root);
  timeline.observe(root.querySelector(".timeline-picture"));
  const level = answered[1].level === "lost" ? answered[0].level : gravest([answered[0].level, answered[1].level]);
  document.title = `${TITLE_SIGNS[level]}${link.views.cluster} · ${link.views.node} · ZephyrCache`;
  const speech = [loss && `${loss.text}.`, told && withoutAges(told.subject), said.spoken].filter(Boolean).join(" ");
  if (spoken.textContent !== speech) spoken.textContent = speech;
}

function page(answered, said, told, found) {
  return html`<div class="top-holder"></div>
    <main id="main">
      ${banner(answered, said, told, known)}
      <div class="columns ${link.views.members.length > BESIDE_MEMBERS_MAX ? "stacked" : ""}">
        <div class="for-applications">
          ${causes(found, known)}
          <section class="panel key"></section>
        </div>
        ${matrix(known)}
      </div>
      ${section("ring", "The ring", "ring", html`<div class="columns">${ring(known)} ${facts(known)}</div>`)}
      ${section("health", "Health", "health", health(known))}
      ${section("load", "Load of the cluster and of each node", "figures", figures(known))}
      ${section("misses", "Why reads miss", "misses", misses(known))}
      ${section("near-caches", "Near caches", "near-caches", nearCaches(known))}
      ${section("timeline", "Timeline", "timeline", timeline.show(known))}
      ${section("errors", "Refused and failed requests", "troubles", troubles(known))}
      ${section("slow", "Slowest and largest requests", "slowest", slowest(known))}
      ${section("keys", "Browse keys", "browser", html`<div class="browser-holder"></div>`)}
    </main>
    <footer>
      <p>
        The same as JSON: <a href="/debug/views">views</a>, <a href="/debug/cluster">cluster</a>,
        <a href="/debug/history">history</a>, <a href="/debug/ring">ring</a>,
        <a href="/debug/timeline">timeline</a>, <a href="/info">info</a>;
        <a href="/metrics">metrics</a> for Prometheus.
      </p>
    </footer>`;
}

function header() {
  const { views } = link;
  const self = link.gathered?.nodes.find((node) => node.id === views.node);
  const [level, state] = linkState();
  return html`<header>
    <h1><img src="/debug/page/icon.svg" alt="" width="22" height="22" />ZephyrCache</h1>
    <p class="seen">
      cluster <b>${views.cluster}</b>, as <b>${views.node}</b> sees it
      ${self?.info ? quiet(`· ${self.http} · ${self.info.version}`) : nothing}
    </p>
    <nav aria-label="Sections">${SHORTCUTS.map((name) => sectionLink(name.toLowerCase(), name))}</nav>
    <p class="state ${level}"><span class="dot" aria-hidden="true"></span>${chosen.isPaused ? "paused" : state}</p>
    <button type="button" aria-pressed=${String(chosen.isPaused)} @click=${togglePause}>
      ${chosen.isPaused ? "Resume" : "Pause"}
    </button>
  </header>`;
}

function linkState() {
  if (link.lostSinceS !== null) return ["lost", "no response"];
  return link.isFollowing ? ["calm", "live"] : ["watch", "polling every second"];
}

function togglePause() {
  chosen.isPaused = !chosen.isPaused;
  draw();
}

document.addEventListener("visibilitychange", () => (document.hidden ? link.stop() : link.start()));
addEventListener("hashchange", revealSection);
setInterval(draw, TICK_MS);
if (!document.hidden) link.start();
draw();
