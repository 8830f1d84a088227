/**
 * The latest incident in one line: what happened, who noticed it when, what it cost, and whether it is over.
 *
 * The times are those of one observer (incident.py), by its own clock. What the nodes cannot know is left out.
 */

import { shortage } from "./copies.js";
import { reportsOf } from "./losses.js";
import { isFailure } from "./requests.js";
import { duration, isDown, listed } from "./words.js";

/** How long after its end an incident is told. */
const TOLD_S = 3600;
/** Events so close together are told as one moment. */
const SAME_MOMENT_S = 2;
/** A request can fail, and another node can report a loss, this long before the observer sees the first sign. */
const UNNOTICED_S = 3;
/** Two nodes see the first signs of one incident within this time. */
const SAME_INCIDENT_MS = 30000;
const VERBS = { exit: "died", silence: "went silent", restart: "crashed" };

/** @returns {{level: string, subject: string, text: string, accused?: string, tellsShortage: boolean} | null} */
export function story(link) {
  const observers = link.lostSinceS === null ? agreeingObservers(link) : [];
  if (!observers.length) return null;
  const observer = observers.find(({ id }) => id === link.views.node) ?? observers[0];
  const { incident } = observer.info;
  const ageS = (observer.views.now_unix_ms - incident.began_unix_ms) / 1000;
  // The lines around the story are from a newer view.
  const agoS = ageS + Math.max(0, link.views.now_unix_ms - link.gathered.now_unix_ms) / 1000;
  if (!isAwaited(incident, link) && ageS - (incident.healed_s ?? incident.back_s ?? 0) > TOLD_S) return null;
  const isOver = !isAwaited(incident, link) && !isHealing(incident, link);
  const level = isOver ? "past" : "watch";
  const requests = ofRequests(incident, ageS, link);
  if (incident.kind === "etcd") {
    const who = observers.length === link.gathered.nodes.length ? "The cluster" : listed(observers.map(({ id }) => id));
    const text = sentences(isOver && `It was back after ${duration(incident.back_s)}`, requests);
    return { level, subject: `${who} lost contact with etcd ${duration(agoS)} ago.`, text, tellsShortage: false };
  }
  const isOwn = observer.id === link.views.node;
  const seen = isOwn ? "" : `, as ${observer.id} saw it`;
  const cost = hasKeptAllData(incident, link)
    ? `No slot lost its data${requests && `, and ${requests.replace(/^(The|Some) /, (word) => word.toLowerCase())}`}`
    : requests;
  const lack = isOver ? null : shortage(link);
  const tellsShortage = lack?.level === "watch";
  const end = isOver ? ofHealing(incident, link) : tellsShortage ? lack.title : "Not healed yet";
  return {
    level,
    subject: `${listed(incident.members)} ${VERBS[incident.kind] ?? "failed"} ${when(incident, agoS)}${seen}.`,
    text: sentences(ofDetection(incident, link.views), ofReturn(incident), cost, end),
    accused: isOwn && incident.gossip_s !== null ? incident.members[0] : undefined,
    tellsShortage,
  };
}

/** The largest group of nodes that tell the same, or else the latest. A node that was cut off blames all others. */
function agreeingObservers({ gathered }) {
  const telling = (gathered?.nodes ?? []).filter(({ info }) => info?.incident?.kind);
  const began = ({ info }) => info.incident.began_unix_ms;
  const agree = (one, other) =>
    one.info.incident.members.join() === other.info.incident.members.join() &&
    Math.abs(began(one) - began(other)) < SAME_INCIDENT_MS;
  const groups = telling.map((one) => telling.filter((other) => agree(one, other)));
  return groups.sort((one, other) => other.length - one.length || began(other[0]) - began(one[0]))[0] ?? [];
}

/** Whether etcd, or a member that keeps its place, is still away. */
function isAwaited({ kind, members, back_s: backS }, { views }) {
  const isMissed = (row) => members.includes(row.id) && row.in_ring && isDown(row);
  return backS === null && (kind === "etcd" || views.members.some(isMissed));
}

function isHealing({ members, back_s: backS, healed_s: healedS }, link) {
  if (healedS !== null) return false;
  if (backS === null) return shortage(link) !== null;
  return link.gathered.nodes.some(({ id, info }) => members.includes(id) && !info?.ready);
}

function sentences(...parts) {
  return parts.map((part) => (part ? ` ${part}.` : "")).join("");
}

function when(incident, ageS) {
  const apartS = (incident.last_began_unix_ms - incident.began_unix_ms) / 1000;
  const [first, last] = [duration(ageS), duration(ageS - apartS)];
  return apartS < SAME_MOMENT_S || first === last ? `${first} ago` : `between ${first} and ${last} ago`;
}

/** Nobody knows when a silence began, so its times count from the suspicion. */
function ofDetection({ kind, members, gossip_s: gossipS, etcd_s: etcdS, back_s: backS }, views) {
  if (gossipS === null) return "";
  const hasLease = views.members.some((row) => members.includes(row.id) && row.etcd.state === "registered");
  const etcd = etcdS !== null ? `, etcd after ${duration(etcdS)}` : hasLease && backS === null ? ", etcd not yet" : "";
  const noticed = kind === "exit" ? "Gossip noticed" : "Counting from the first suspicion, gossip noticed";
  return `${noticed} after ${duration(gossipS)}${etcd}`;
}

function ofReturn({ members, back_s: backS }) {
  return backS === null ? "" : `${members.length > 1 ? "They were" : "It was"} back after ${duration(backS)}`;
}

/** Any node may be the first to know of a loss, or of a reason to doubt. */
function hasKeptAllData(incident, { views, gathered }) {
  const all = [views, ...gathered.nodes.filter((node) => node.answered).map((node) => node.views)];
  return all.every((each) => each.data_loss?.assessed && !reportsLoss(incident, each));
}

function reportsLoss(incident, views) {
  return reportsOf(views).some((report) => report.at_unix_ms >= incident.began_unix_ms - 1000 * UNNOTICED_S);
}

/** Only a process that answers, and has run since before the incident, can vouch for its requests. */
function ofRequests({ members }, ageS, { views, gathered }) {
  const errorsOf = ({ info }) => (info?.troubles ?? []).filter((row) => row.age_s <= ageS + UNNOTICED_S);
  const failureAgesS = gathered.nodes.flatMap(errorsOf).filter(isFailure).map((row) => row.age_s);
  if (failureAgesS.some((each) => each < SAME_MOMENT_S)) return "Some requests are failing";
  if (failureAgesS.length) return `Some requests failed, the last ${duration(Math.min(...failureAgesS))} ago`;
  const vouching = gathered.nodes.filter(
    ({ id, info }) => !members.includes(id) && info?.uptime_s >= ageS && Number.isFinite(info.errors),
  );
  if (!vouching.length) return "";
  const ids = vouching.map(({ id }) => id);
  const isCovered = (row) => [...members, ...ids].includes(row.id) || (isDown(row) && row.gossip.since_s > ageS);
  const all = members.length ? "The other nodes" : "The nodes";
  const who = ids.length > 1 && views.members.every(isCovered) ? all : listed(ids);
  return `${who} refused no ${vouching.flatMap(errorsOf).length ? "valid " : ""}request`;
}

/** A ring can settle without some data, or with too few nodes or too little memory for all copies. */
function ofHealing(incident, { views, gathered }) {
  const { healed_s: healedS, owners_left: ownersLeft } = incident;
  const isWhole =
    !reportsLoss(incident, views) &&
    (ownersLeft ?? views.ring.owners.length) >= gathered.slots_by_copies.length - 1 &&
    !gathered.nodes.some(({ info }) => info?.copies_left_out);
  if (healedS !== null) return `${isWhole ? "Healed" : "The ring settled"} in ${duration(healedS)}`;
  return isWhole && !gathered.problems.length ? "Healed" : "";
}
