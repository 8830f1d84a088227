/** The three questions of a person who opens the page, each with an answer of a few words. */

import { shortage } from "./copies.js";
import { lossAnswer } from "./losses.js";
import { gravest, isDeadWithLease, isRestarting, listed, observers } from "./words.js";

const CLUSTER_WORDS = { calm: "Healthy", watch: "Degraded", alarm: "Unhealthy", lost: "Unknown" };
const NOT_KNOWN = { level: "lost", text: "Unknown" };

/** Whether copies are missing or health names a problem, although the members may all agree. */
export function dataLevel(link) {
  return shortage(link)?.level ?? (link.gathered?.problems?.length || hasShrunk(link) ? "watch" : "calm");
}

/** Whether deaths have left fewer owners than a key should have copies. */
function hasShrunk({ gathered, views }) {
  const replicas = (gathered?.slots_by_copies?.length ?? 0) - 1;
  return views.ring.owners.length < replicas && views.members.some((row) => row.gossip.state === "dead");
}

/**
 * @param verdictLevel that of the members; @param suffered the causes that applications feel now
 * @returns {{question: string, level: string, text: string}[]} the answer about the cluster first
 */
export function answers(link, verdictLevel, suffered) {
  const level = gravest([verdictLevel, dataLevel(link)]);
  const isLost = level === "lost";
  return [
    { question: "Cluster", level, text: level === "calm" && lossAnswer(link.views) ? "Healthy again" : CLUSTER_WORDS[level] },
    { question: "Applications", ...(isLost ? NOT_KNOWN : ofApplications(link, level, suffered)) },
    { question: "Gossip and etcd", ...(isLost ? NOT_KNOWN : ofSources(link)) },
  ];
}

function ofApplications(link, clusterLevel, suffered) {
  const level = gravest(suffered.map((cause) => cause.level));
  const loss = lossAnswer(link.views);
  if (loss && gravest([loss.level, level]) === loss.level) return loss;
  if (suffered.length) return { level, text: "Affected" };
  // A node that is cut off sees little of the others' clients.
  return link.gathered === null || clusterLevel === "alarm" ? NOT_KNOWN : { level: "calm", text: "No problems seen" };
}

function ofSources({ views, gathered }) {
  if (views.etcd.state === "off") return { level: "past", text: "No etcd is used" };
  if (views.etcd.state !== "connected") return { level: "watch", text: "etcd is unreachable" };
  const others = observers(views, gathered).filter((node) => node.answered && node.id !== views.node);
  const rows = [views, ...others.map((node) => node.views)].flatMap(({ members }) => members);
  const disputed = new Set(rows.filter(isDisputed).map((row) => row.id));
  const whom = disputed.size > 1 ? `${disputed.size} nodes` : listed(disputed);
  return disputed.size ? { level: "watch", text: `Disagree on ${whom}` } : { level: "calm", text: "Agree" };
}

/** Whether only one of the two membership sources says that a member runs. */
function isDisputed(row) {
  if (row.verdict === "agree") return isDeadWithLease(row);
  if (isRestarting(row) || !["registered", "absent"].includes(row.etcd.state)) return false;
  return (row.gossip.state === "alive") !== (row.etcd.state === "registered");
}
