/**
 * The load of each node over the last minutes, and the arithmetic on it.
 *
 * Each answer of the cluster brings a node's last few steps. The whole history is asked for only where steps are
 * missing. A *point* has the rates of one step, so the points of several nodes add up to those of the cluster.
 */

/** As in history.py. */
export const STEP_S = 2;
/** The last bound of the nodes' histogram. */
export const LATENCY_S_MAX = 10;
const STEPS_MAX = 150;
const RECENT_STEPS = 3;
/** The charts show the shortest of these that holds all points. */
const STRETCHES_S = [60, 120, STEP_S * STEPS_MAX];
/** Between two requests for the whole history. */
const ASK_PAUSE_MS = 10000;
const RATES = ["requests", "failures", "refusals", "hits", "misses", "evictions"];

export class History {
  /** Node -> number of a step -> point. A node that has died keeps its points, and so the cluster keeps its past. */
  #points = new Map();
  #incomplete = new Set();
  #askedMs = -Infinity;

  /** Take the recent steps of an answer of the cluster. `ask` fetches the whole history. */
  async follow(gathered, ask) {
    const nodes = gathered.nodes.filter((node) => node.info?.recent?.length);
    for (const { id, info } of nodes) {
      const isJoined = this.#points.get(id)?.has(numberAt(info.recent[0].until_unix_ms));
      if (!isJoined && info.recent.length >= RECENT_STEPS) this.#incomplete.add(id);
      this.#take(id, info.recent);
    }
    this.#forget(numberAt(gathered.now_unix_ms) - STEPS_MAX);
    if (!nodes.some(({ id }) => this.#incomplete.has(id)) || performance.now() - this.#askedMs < ASK_PAUSE_MS) return;
    this.#askedMs = performance.now();
    for (const { id, steps } of (await ask()).nodes) {
      this.#take(id, steps);
      this.#incomplete.delete(id);
    }
  }

  /**
   * The numbers of the steps to draw. They end with the last step that all nodes have had time to report.
   *
   * @returns {{first: number, last: number}}
   */
  stretch(nowUnixMs) {
    const last = numberAt(nowUnixMs - 1000 * STEP_S * 0.75);
    const oldest = Math.min(...[...this.#points.values()].map((points) => Math.min(...points.keys())));
    const seconds = STRETCHES_S.find((each) => each >= STEP_S * (last - oldest)) ?? STRETCHES_S.at(-1);
    return { first: last - seconds / STEP_S, last };
  }

  /** A point, or null, for each step of a stretch: of one node, or without `id` of the cluster. */
  series({ first, last }, id) {
    const sources = id === undefined ? [...this.#points.values()] : [this.#points.get(id)];
    return Array.from({ length: last - first + 1 }, (_, index) =>
      total(sources.map((points) => points?.get(first + index))),
    );
  }

  #take(id, steps) {
    if (!this.#points.has(id)) this.#points.set(id, new Map());
    for (const step of steps.filter(isUsable)) {
      const point = mean([step]);
      const covered = Math.min(STEPS_MAX, Math.max(1, Math.round(step.seconds / STEP_S)));
      for (let back = 0; back < covered; back++) this.#points.get(id).set(numberAt(step.until_unix_ms) - back, point);
    }
  }

  #forget(oldest) {
    for (const [id, points] of this.#points) {
      for (const number of points.keys()) if (number < oldest) points.delete(number);
      if (!points.size) this.#points.delete(id);
    }
  }
}

/** The number of the step that ends nearest to a moment. */
export function numberAt(unixMs) {
  return Math.round(unixMs / 1000 / STEP_S);
}

function isUsable(step) {
  return step.seconds > 0 && Number.isFinite(step.until_unix_ms);
}

/** A node's load in the last seconds; null if it tells none. */
export function present(info) {
  const steps = (info?.recent ?? []).filter(isUsable);
  return steps.length ? mean(steps) : null;
}

function mean(steps) {
  const seconds = steps.reduce((sum, step) => sum + step.seconds, 0);
  return { ...added(steps, 1 / seconds), bytes: steps.at(-1).bytes ?? 0 };
}

/** The sum of the points that exist; null without any. */
export function total(points) {
  const known = points.filter(Boolean);
  return known.length ? { ...added(known, 1), bytes: known.reduce((sum, point) => sum + point.bytes, 0) } : null;
}

function added(parts, factor) {
  const sum = { durations: Object.create(null) };
  for (const name of RATES) sum[name] = factor * parts.reduce((found, part) => found + (part[name] ?? 0), 0);
  for (const [bound, number] of parts.flatMap((part) => Object.entries(part.durations ?? {}))) {
    sum.durations[bound] = (sum.durations[bound] ?? 0) + factor * number;
  }
  return sum;
}

/** The share of reads that found a value; null without reads. */
export function hitRatio({ hits, misses }) {
  return hits + misses > 0 ? hits / (hits + misses) : null;
}

/** The bound of the histogram within which 99 % of the requests were answered; null without requests. */
export function p99S({ durations, requests }) {
  const buckets = Object.entries(durations).map(([bound, rate]) => [Number(bound) || Infinity, rate]);
  let answered = 0;
  for (const [boundS, rate] of buckets.sort(([one], [other]) => one - other)) {
    answered += rate;
    if (answered >= 0.99 * requests - 1e-9) return boundS;
  }
  return null;
}
