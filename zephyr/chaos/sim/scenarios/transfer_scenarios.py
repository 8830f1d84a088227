"""Runs in which records vanish from a source between its listing and their fetch. One seed is one run.

In each episode, one node misses the writes that replace some old values. Their coordinator then dies with its hints,
and restarts or is replaced. So a new owner has a stale source and a current one. Fetches are slow: while they travel,
values expire, and the source evicts values and drops tombstones.

- Once the cluster has healed, no read quorum agrees on an old value, and no read returns one.
- A new value is lost only if it expires, or its last copy is evicted.
- No loss of data is reported.
"""

from collections import Counter
from itertools import combinations, cycle

from zephyr.chaos.long_keys import LENGTHS, has_long_keys
from zephyr.chaos.sim.scenarios.gossip_scenarios import Case, Result
from zephyr.chaos.sim.scenarios.loss_scenarios import LossCluster
from zephyr.protocol.keys import Key
from zephyr.protocol.model import NodeId, Outcome, ReadRequest, WriteRequest
from zephyr.ring.slots import key_slot
from zephyr.store.record import record_is_tombstone, record_value, record_version
from zephyr.store.store import Store

KEYS_PER_EPISODE = 300
FETCH_S = 0.4
COPY_S = 3.0
"""TTLs end within about this time after the copying has begun."""
REMOVED_SHARE = 0.5
OLD, NEW = b"old", b"new"


class TransferRun(LossCluster):
    """The episodes of one seed."""

    def __init__(self, seed: int, node_count: int) -> None:
        super().__init__(seed, node_count)
        self._lengths = (*LENGTHS, 0, 0, 0) if has_long_keys(seed) else (0,)
        self.simulation.fetch_s = FETCH_S
        self.simulation.before_fetch = self._remove_some
        self.counts = Counter(dict.fromkeys(("expired", "evicted", "tombstones dropped"), 0))
        """The listed records that were gone at their fetch."""
        self._expiring: set[Key] = set()
        self._lasting: set[Key] = set()
        """The keys whose new values must survive."""

    def run(self) -> dict[str, float]:
        """Play the run, and return its figures. Raises AssertionError."""
        can_replace = len(self.ids) > self.simulation.settings.replicas
        for episode, is_replaced in enumerate(self.rng.sample((False, False, can_replace), 3)):
            self.heal()
            names = [b"%d:%d" % (episode, number) for number in range(KEYS_PER_EPISODE)]
            keys: list[Key] = [name.ljust(size, b"_") for name, size in zip(names, cycle(self._lengths))]
            self._play(keys, is_replaced=is_replaced)
        assert not any(node.rebalancing.audit.log.reports for node in self.nodes()), "a loss was reported"
        return dict(self.counts)

    def _play(self, keys: list[Key], *, is_replaced: bool) -> None:
        simulation = self.simulation
        writer, stale = self.rng.sample(self.ids, 2)
        simulation.record("episode", f"{stale} misses the writes of {writer}")
        self.wait(1)
        self._ask_all(writer, [WriteRequest(key, OLD, quorum="all") for key in keys])
        simulation.tcp_stalled[stale] = True
        self._overwrite(writer, keys, simulation.settings.evict_after if is_replaced else 0.0)
        self.kill([writer])
        simulation.tcp_stalled.clear()
        if not is_replaced:
            self.start_all()
        self.until(self.is_healed)
        revived = [key for key in keys if self._has_stale_quorum(key)]
        assert not revived, f"a quorum has the overwritten values of {len(revived)} keys, such as {revived[0]!r}"
        self._check_reads(stale, keys)

    def _overwrite(self, writer: NodeId, keys: list[Key], copying_in_s: float) -> None:
        deleted, lasting, expiring = keys[::4], keys[1::4], keys[2::4] + keys[3::4]
        ttls_ms = {key: int(1000 * (copying_in_s + self.rng.uniform(0.1, COPY_S))) for key in expiring}
        self._ask_all(writer, [WriteRequest(key, None) for key in deleted])
        self._ask_all(writer, [WriteRequest(key, NEW) for key in lasting])
        self._ask_all(writer, [WriteRequest(key, NEW, ttl_ms=ttl_ms) for key, ttl_ms in ttls_ms.items()])
        self._lasting, self._expiring = set(lasting), set(expiring)

    def _ask_all(self, node_id: NodeId, requests: list[ReadRequest | WriteRequest]) -> list[Outcome]:
        handles = [self.simulation.submit(node_id, request) for request in requests]
        self.until(lambda: all(self._outcome(handle) for handle in handles))
        outcomes = [outcome for handle in handles if (outcome := self._outcome(handle))]
        assert not (failed := [it.detail for it in outcomes if it.failure]), f"a request fails: {failed[0]}"
        return outcomes

    def _remove_some(self, source: Store, keys: tuple[Key, ...]) -> None:
        for key in keys:
            slot = key_slot(key)
            record = source.stored(slot, key)
            if record is None:
                self.counts["expired"] += key in self._expiring
            elif record_is_tombstone(record) and self.rng.random() < REMOVED_SHARE:
                self.counts["tombstones dropped"] += 1
                source.discard(slot, key, record_version(record))
            elif key in self._lasting and record_value(record) == NEW and self.rng.random() < REMOVED_SHARE:
                self.counts["evicted"] += 1
                source.lose(slot, key)
                if not any(node.store.stored(slot, key) == record for node in self.nodes()):
                    self._lasting.remove(key)

    def _has_stale_quorum(self, key: Key) -> bool:
        """Look into the stores, because a read asks only one of the quorums, and repairs the others."""
        slot, simulation = key_slot(key), self.simulation
        copies: list[tuple[bytes, bool]] = []
        for owner in self.nodes()[0].ring.owners(slot):
            record, mark = simulation.node(owner).store.current(slot, key, simulation.instant().unix_ms)
            copies.append((record_version(record), record_value(record) == OLD) if record else (mark, False))
        return any(max(quorum)[1] for quorum in combinations(copies, len(copies) // 2 + 1))

    def _check_reads(self, node_id: NodeId, keys: list[Key]) -> None:
        for key, outcome in zip(keys, self._ask_all(node_id, [ReadRequest(key) for key in keys]), strict=True):
            value = outcome.record and record_value(outcome.record)
            assert value != OLD, f"the overwritten value of {key!r} was read"
        lasting = [key for key in keys if key in self._lasting]
        outcomes = self._ask_all(node_id, [ReadRequest(key, quorum="all") for key in lasting])
        for key, outcome in zip(lasting, outcomes, strict=True):
            assert outcome.record or key not in self._lasting, f"the new value of {key!r} is lost"


def run_case(case: Case, *, keeps_log: bool = False) -> Result:
    """Play one run."""
    run = TransferRun(case.seed, case.nodes)
    return run.result(case, run.run, keeps_log=keeps_log)
