"""Serves deltas and snapshots to peers. A revision is the same on every node, so no reply depends on the ring.

A peer that misses more deltas than the log keeps may need one snapshot after the other. Each time that happens,
backpressure grows: the Paxos rounds of that key on this node get longer pauses, for as long as the peer keeps fetching.
"""

from math import inf
from typing import Final

from zephyr.protocol.calls import Services
from zephyr.protocol.keys import Key
from zephyr.protocol.limits import PAYLOAD_BYTES_MAX
from zephyr.protocol.model import Instant, RingVersion
from zephyr.protocol.operations.large import BodyNews, PullBody, PullSnapshot, SnapshotPage
from zephyr.protocol.operations.refusals import Refusal, bad_request
from zephyr.protocol.operations.single_keys import RepairRecord
from zephyr.protocol.peer import Status
from zephyr.replication.replica import Replica
from zephyr.ring.slots import key_slot
from zephyr.store.large.head import NO_REVISION, is_head, revision_of
from zephyr.store.record import VERSION_BYTES, record_is_valid
from zephyr.store.store import Store

NO_BODY: Final = Refusal(Status.NO_BODY)
PAUSE_FIRST_S: Final = 0.025
PAUSE_MAX_S: Final = 0.4
"""The time between two rounds doubles from the first value to the second."""
FETCHED_S: Final = 0.5
"""A key counts as being fetched for this long after a call."""
FETCHED_KEYS_MAX: Final = 256


class _Throttle:
    """The pause between the Paxos rounds of a key whose snapshot a peer is fetching."""

    def __init__(self) -> None:
        self.until_s = -inf
        self.pause_s = 0.0
        self.round_s = -inf
        """Monotonic second at which the last round began."""


class BodySource:
    """Serves the peers that fetch bodies, and throttles updates that would outrun them."""

    def __init__(self, store: Store, replica: Replica) -> None:
        self._replica = replica
        self._store = store
        self._bodies = store.bodies
        self._throttles: dict[Key, _Throttle] = {}

    def register(self, services: Services) -> None:
        """Register the operations that copy bodies."""
        services.add(PullBody, self._serve_pull)
        services.add(PullSnapshot, self._serve_snapshot)

    def round_due_s(self, key: Key, now: Instant) -> float:
        """Return the monotonic second at which a key's next round may begin. If it is due, count it as begun."""
        throttle = self._throttle_of(key, now) if self._throttles else None
        if throttle is None:
            return -inf
        due_s = throttle.round_s + throttle.pause_s
        if due_s <= now.monotonic_s:
            throttle.round_s = now.monotonic_s
        return due_s

    def _throttle_of(self, key: Key, now: Instant) -> _Throttle | None:
        throttle = self._throttles.get(key)
        if throttle is not None and now.monotonic_s >= throttle.until_s:
            del self._throttles[key]
            return None
        return throttle

    def _serve_pull(self, request: PullBody, _version: RingVersion, now: Instant) -> BodyNews | Refusal:
        key, head, bodies, replica = request.key, request.head, self._bodies, self._replica
        if not (record_is_valid(head) and is_head(head)):
            return bad_request("not a head")
        if key in bodies.holdings:
            replica.serve_repair(RepairRecord(key, head), replica.version, now)
        own = self._store.stored(key_slot(key), key) or b""
        is_ahead = is_head(own) and key not in bodies.lacking and own[:VERSION_BYTES] > head[:VERSION_BYTES]
        revision = revision_of(own if is_ahead else head)
        body = bodies.find(key, revision)
        if body is None:
            is_near = key in bodies.lacking and bodies.next_delta(key, bodies.holdings[key].wanted)
            return Refusal(Status.OVERLOADED, ("still making the body",)) if is_near else NO_BODY
        starts = {*request.revisions}
        delta = bodies.bridge(key, revision, starts) if key in bodies.holdings else b""
        if len(delta) + len(own) > PAYLOAD_BYTES_MAX:
            delta = b""
        if (
            not delta
            and starts - {NO_REVISION}
            and revision not in starts
            and (throttle := self._throttle_of(key, now))
        ):
            throttle.pause_s = min(max(2 * throttle.pause_s, PAUSE_FIRST_S), PAUSE_MAX_S)
        if not delta or NO_REVISION not in starts:  # The caller needs a snapshot, or is in the middle of one.
            bodies.pin(revision)
            self._note_fetch(key, now)
        return BodyNews(revision, body.is_ranked, delta, own if is_ahead else b"")

    def _serve_snapshot(self, request: PullSnapshot, _version: RingVersion, now: Instant) -> SnapshotPage | Refusal:
        key = request.key
        body = self._bodies.find(key, request.revision)
        if body is None:
            return NO_BODY
        leaves, following = body.page(request.start)
        if following:
            self._bodies.pin(request.revision)
        self._note_fetch(key, now)
        return SnapshotPage(leaves, following)

    def _note_fetch(self, key: Key, now: Instant) -> None:
        throttle = self._throttle_of(key, now) or _Throttle()
        self._throttles.pop(key, None)
        self._throttles[key], throttle.until_s = throttle, now.monotonic_s + FETCHED_S
        if len(self._throttles) > FETCHED_KEYS_MAX:
            del self._throttles[next(iter(self._throttles))]
