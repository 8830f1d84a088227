/** The cluster's reports of lost data. Their sentences are the node's, and the same as in health and the log. */

/** Older reports are among the notices. */
const SHOWN_MAX = 2;

/** The lines of the latest reports, the newest first. */
export function lossLines(views) {
  const latest = reportsOf(views).slice(-SHOWN_MAX).reverse();
  return latest.map((report) => ({ level: report.lost_share > 0 ? "alarm" : "watch", text: report.summary }));
}

/** What the reports mean for applications; null without any. */
export function lossAnswer(views) {
  if (reportsOf(views).some((report) => report.lost_share > 0)) return { level: "alarm", text: "Data was lost" };
  return reportsOf(views).length ? { level: "watch", text: "Data may be lost" } : null;
}

/** Those of a view, or those that concern the slot of an explained key. */
export function reportsOf(document) {
  return document?.data_loss?.reports ?? [];
}
