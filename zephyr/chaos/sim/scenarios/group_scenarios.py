"""Random runs of the workload for groups (`zephyr.chaos.mixed.groups`). One seed is one run.

Each third seed has the cluster and the faults of `restart_scenarios`, and the others have those of `mixed_scenarios`.
`zephyr.chaos.checks.values` judges each group as one key. The end of a lease is a change of that key, so it needs one
place in the order too: no call may see a lease that an earlier one has missed.

A verdict named `met ...` checks nothing. It counts how often the run has met that kind of fault with groups in use.
"""

from collections import Counter
from collections.abc import Iterator
from dataclasses import replace

from zephyr.chaos.checks.calls import Call
from zephyr.chaos.checks.history import History
from zephyr.chaos.checks.key_model import OK
from zephyr.chaos.checks.periods import Periods
from zephyr.chaos.checks.troubles import Troubles
from zephyr.chaos.checks.values import TICK_S, check_values
from zephyr.chaos.checks.verdicts import Report, Verdict
from zephyr.chaos.mixed.groups import GroupWorkload, fields_seen
from zephyr.chaos.mixed.workload import Workload
from zephyr.chaos.sim.scenarios import mixed_scenarios, restart_scenarios
from zephyr.config import Settings
from zephyr.protocol.model import NodeId

RESTARTS_ONE_IN = 3
FIRST_LAPSE = 2_000_000
"""The number of the first call that stands for the end of a lease."""
IN_USE_S = 1.0
"""A fault counts as met if a call sees a group with keys while it lasts, or within this time after its end."""


class _AmidFaults(mixed_scenarios.MixedRun):
    def _new_workload(self, _seed: int, ids: list[NodeId], _settings: Settings) -> Workload:
        return GroupWorkload(self._rng, ids, flushes_all=True)

    def _judge(self) -> Report:
        return judge(self.simulation.history)


class _AmidRestarts(restart_scenarios.RestartsRun):
    def _new_workload(self, _seed: int, ids: list[NodeId], _settings: Settings) -> Workload:
        return GroupWorkload(self._rng, ids, flushes_all=False)

    def _judge(self) -> Report:
        return judge(self.simulation.history)


def node_count(seed: int) -> int:
    """Return the number of nodes for a seed."""
    return mixed_scenarios.node_count(seed) if seed % RESTARTS_ONE_IN else restart_scenarios.node_count(seed)


def new_run(seed: int, nodes: int = 0) -> mixed_scenarios.MixedRun | restart_scenarios.RestartsRun:
    """Return the run of a seed. `nodes` 0 selects its `node_count`."""
    run = _AmidFaults(seed, nodes) if seed % RESTARTS_ONE_IN else _AmidRestarts(seed, nodes)
    history = run.simulation.history
    replay = f"python -m zephyr.chaos.simulate --scenario groups --seed {seed} --nodes {len(run.ids)}"
    history.run = history.run._replace(scenario="groups", replay=replay)
    return run


def judge(history: History) -> Report:
    """Add the ends of the leases to a sorted history, and judge it."""
    troubles, leases = Troubles(history), Verdict("leases end")
    met = _faults_met(history, troubles)
    for number, lapse in enumerate([*_lapses(history, troubles, leases, met)], FIRST_LAPSE):
        history.add(lapse._replace(number=number))
    history.sort()
    report = check_values(history)
    counts = [Verdict(f"met {kind}", judged=count).close() for kind, count in sorted(met.items()) if count]
    return replace(report, verdicts=[*report.verdicts, leases.close(), *counts])


def _lapses(history: History, troubles: Troubles, verdict: Verdict, met: Counter[str]) -> Iterator[Call]:
    """Yield the end of each lease as a call. It lasts until a call has missed the lease, which made that final."""
    skew_s = history.run.clock_skew_max_ms / 1000 + TICK_S
    looks: dict[tuple[str, str], list[tuple[Call, bool]]] = {}
    for call in history.calls:
        if "holder" in (fields := fields_seen(call)):
            looks.setdefault((call.key, fields["holder"]), []).append((call, "lease" in fields))
    for taken in history.calls:
        if taken.steps[-1][:2] != ("hmset", "lease") or taken.outcome == "fail":
            continue
        lease = taken.steps[-1][2]
        ends_s, seen = int(lease) / 1000, looks.get((taken.key, lease), [])
        missed_s = min((call.completed_s for call, has_lease in seen if not has_lease), default=0.0)
        for call, has_lease in seen:
            verdict.judged += 1
            met["a missed lease within the skew"] += 0 < missed_s < call.invoked_s < ends_s + skew_s - TICK_S
            if has_lease and call.invoked_s > ends_s + skew_s:
                verdict.add(f"{call.key}: #{call.number} has seen a lease that had ended by every clock", taken, call)
        is_clock_wrong = Periods(troubles.wrong_clocks).touch(taken.invoked_s, ends_s)
        yield taken._replace(
            steps=(("hlapse", "lease", lease),), outcome="ok", replies=(OK,), detail="",
            invoked_s=taken.invoked_s if is_clock_wrong else ends_s - skew_s,
            completed_s=max(ends_s + skew_s, taken.completed_s, missed_s),
        )  # fmt: skip


def _faults_met(history: History, troubles: Troubles) -> Counter[str]:
    seen = [(call, fields) for call in history.calls if (fields := fields_seen(call))]
    in_use = Periods((call.invoked_s - IN_USE_S, call.completed_s) for call, _ in seen)
    met = Counter(fault.fault for fault in history.faults if in_use.touch(fault.at_s, fault.until_s))
    met["a call during a ring change"] = sum(
        troubles.ring_changes.touch(call.invoked_s, call.completed_s) for call, _ in seen
    )
    met["a full group"] = sum("filler" in fields for _, fields in seen)
    met["eviction"] = sum(fact.fact == "evicted" for fact in history.key_facts)
    met["flush"] = sum(
        call.is_flush and call.outcome == "ok" and in_use.touch(call.invoked_s, call.completed_s)
        for call in history.calls
    )
    return met
