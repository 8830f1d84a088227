"""Catching up: however a head has arrived without its body, this node fetches the body in the background.

1. It takes the steps of its own log, as far as they lead. The log also has the heads that arrive meanwhile, so a
   replica catches up with a collection that keeps changing.
2. It shows its head to the writer, which need not be an owner, and then to the other owners. One that has the base of
   the head can make the body from it.
3. An owner with the body sends the missing steps from its log. Failing that, this node fetches a snapshot by pages.

A head whose body no owner has is evicted. So is one that makes no progress, because the owners that may have the body
are out of reach; but not while this node is healing, because others would then take it for a copy and drop their own.
An eviction can cause a miss, but brings back no older value.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from heapq import heappop, heappush
from math import inf
from typing import Final

from zephyr.protocol.calls import Services
from zephyr.protocol.events import PeerAnswered
from zephyr.protocol.keys import Key
from zephyr.protocol.limits import PAYLOAD_BYTES_MAX, transfer_s
from zephyr.protocol.model import Instant, NodeId, RingVersion
from zephyr.protocol.operations import (
    STATES_MAX,
    BodyNews,
    PullBody,
    PullSnapshot,
    Refusal,
    Repaired,
    RepairRecord,
    SnapshotPage,
    bad_request,
    reply_of,
)
from zephyr.protocol.peer import Status
from zephyr.replication.jobs import Context
from zephyr.ring.slots import key_slot
from zephyr.store.large.body import Snapshot
from zephyr.store.large.head import is_head, state_of
from zephyr.store.memory import OVERDRAFT_MAX
from zephyr.store.record import STEP_BYTES_MIN, VERSION_BYTES, record_is_valid, record_value

CALLS_MAX: Final = 4
"""Limit of calls in flight, and of the keys that one slice works on."""
CALL_TIMEOUT_S: Final = 1.0
GAP_WAIT_S: Final = 0.01
"""Time for which a missing step may still be on its way, because a read's repair has overtaken it."""
ROOM_WAIT_S: Final = 0.002
RETRY_S: Final = 0.1
"""Pause after all owners were asked in vain."""
DENIALS_MAX: Final = 3
"""A body is lost when all other owners have denied having it this many times in a row."""
NEAR_S: Final = 1.0
"""Updates wait this long for the body of their first owner, unless that is healing."""
STALLED_MAX_S: Final = 15.0
NO_BODY: Final = Refusal(Status.NO_BODY)


class _Task:
    """The search for one body."""

    def __init__(self, key: Key, ask_s: float) -> None:
        self.key = key
        self.slot = key_slot(key)
        self.ask_first_s = self.ask_s = ask_s
        """Monotonic second before which no peer is asked."""
        self.due_s = inf
        self.progress_s = inf
        """Monotonic second of the last progress, or of the first question."""
        self.call_id = 0
        self.source: NodeId = ""
        self.snapshot: Snapshot | None = None
        self.failed: dict[NodeId, bool] = {}
        """The owners that were asked in vain since the last pause -> whether they have denied having the body."""
        self.denied_state = b""
        self.denials = 0


class CatchUp:
    """The searches of one node, and its answers to those of others."""

    def __init__(self, context: Context) -> None:
        self.steps_taken = self.snapshots_taken = self.pages_taken = self.lost = 0
        self.is_healing: Callable[[], bool] = lambda: False
        """Returns whether this node is copying slots, so that many bodies may be missing. The node sets it."""
        self._context = context
        self._store = context.replica.store
        self._bodies = self._store.bodies
        self._bodies.on_lacking = self.hurry
        self._news: dict[Key, None] = {}
        self._tasks: dict[Key, _Task] = {}
        self._queue: list[tuple[float, int, _Task]] = []
        """A heap of the tasks without a call. An entry counts only if it has its task's `due_s`."""
        self._calling: dict[_Task, float] = {}
        """Task -> monotonic second at which its call has failed."""

    def offer(self, services: Services) -> None:
        """Register the operations that copy bodies."""
        services.add(PullBody, self._serve_pull)
        services.add(PullSnapshot, self._serve_snapshot)

    def hurry(self, key: Key) -> None:
        """Begin the search for a body. If it has begun, the key is in use, and goes before those that are not."""
        task = self._tasks.get(key)
        if task is None or not (task.call_id or task.due_s == -inf):
            self._news[key] = None
            self._context.requests.wake_by(-inf)

    def is_near(self, key: Key, now: Instant) -> bool:
        """Hurry the search for a body. Return whether it will probably end soon."""
        self.hurry(key)
        task = self._tasks.get(key)
        return not self.is_healing() and (task is None or now.monotonic_s < task.ask_first_s + NEAR_S)

    def deadline(self) -> float:
        """Return the monotonic second at which `poll` has work; -inf for now."""
        if self._news:
            return -inf
        due_s = self._queue[0][0] if self._queue and len(self._calling) < CALLS_MAX else inf
        return min(due_s, *self._calling.values()) if self._calling else due_s

    def poll(self, now: Instant) -> None:
        """Do a slice of the work."""
        now_s = now.monotonic_s
        if now_s < self.deadline():
            return
        news, self._news = self._news, {}
        for key in news:
            task = self._tasks.get(key)
            if task is None and key in self._bodies.lacking:
                has_gap = self._bodies.holdings[key].body is not None
                task = self._tasks[key] = _Task(key, now_s + GAP_WAIT_S if has_gap else now_s)
                self._schedule(task, -inf if has_gap else now_s)
            elif task is not None and not task.call_id:
                self._schedule(task, -inf)
        for task in [task for task, until_s in self._calling.items() if until_s <= now_s]:
            self._end_call(task)
            self._give_up_source(task, has_denied=False)
            self._schedule(task, -inf)
        due: list[_Task] = []
        while self._queue and self._queue[0][0] <= now_s and len(due) + len(self._calling) < CALLS_MAX:
            due_s, _, task = heappop(self._queue)
            if due_s == task.due_s:
                task.due_s = inf
                due.append(task)
        for task in due:
            self._advance(task, now)

    def _schedule(self, task: _Task, due_s: float) -> None:
        if due_s < task.due_s:
            task.due_s = due_s
            heappush(self._queue, (due_s, self._context.calls.next_id(), task))
            self._context.requests.wake_by(due_s)

    # --- one search -----------------------------------------------------------------------------------

    def _advance(self, task: _Task, now: Instant) -> None:
        """End a task, or let it make a call or wait."""
        key, bodies, memory = task.key, self._bodies, self._store.memory
        head = self._store.stored(task.slot, key)
        if head is None or key not in bodies.lacking:
            del self._tasks[key]
            return
        holding = bodies.holdings[key]
        if task.snapshot is not None:
            if memory.evict_slice() and memory.bytes_used() > memory.limit_bytes * (1 + OVERDRAFT_MAX / 2):
                self._schedule(task, now.monotonic_s + ROOM_WAIT_S)
            else:
                self._call(task, PullSnapshot(key, task.snapshot.state, task.snapshot.start), len(head), now)
        elif self._takes_step(task, bodies.bridge(key, holding.wanted, {*holding.states()}) or record_value(head), now):
            self._schedule(task, -inf)
        elif now.monotonic_s < task.ask_s:
            self._schedule(task, task.ask_s)
        else:
            self._ask(task, head, now)

    def _ask(self, task: _Task, head: bytes, now: Instant) -> None:
        """Ask the next owner, pause after the last one, or give the head up."""
        context, key = self._context, task.key
        placement = context.placements.of(task.slot)
        task.progress_s = min(task.progress_s, now.monotonic_s)
        sources = (context.routes.writer_of(head[:VERSION_BYTES]), *placement.peers) if self._may_call() else ()
        left = [source for source in sources if source and source not in task.failed]
        if left:
            if task.source not in left:
                task.source = min(left, key=context.routes.is_suspected)
            states = self._bodies.holdings[key].states()
            self._call(task, PullBody(key, head, (states[0], *states[1:][1 - STATES_MAX :])), len(head), now)
            return
        is_denied = not placement.unreachable and all(task.failed.values())
        task.denials = (task.denials if task.denied_state == state_of(head) else 0) + 1 if is_denied else 0
        task.failed, task.denied_state, task.ask_s = {}, state_of(head), now.monotonic_s + RETRY_S
        is_stalled = now.monotonic_s >= task.progress_s + STALLED_MAX_S and not self.is_healing()
        if task.denials < DENIALS_MAX and not is_stalled:
            self._schedule(task, task.ask_s)
            return
        self.lost += 1
        self._store.lose(task.slot, key)
        del self._tasks[key]

    def _may_call(self) -> bool:
        return self._context.calls.supports(PullBody)

    def _call(self, task: _Task, request: PullBody | PullSnapshot, size_bytes: int, now: Instant) -> None:
        context = self._context
        if not self._may_call():
            self._give_up_source(task, has_denied=True)
            self._schedule(task, -inf)
            return
        until_s = now.monotonic_s + CALL_TIMEOUT_S + transfer_s(size_bytes + context.settings.value_max)
        call = context.calls.open(task.source, request, until_s, partial(self._on_answered, task), is_control=False)
        task.call_id, self._calling[task] = call.call_id, until_s
        context.requests.emit(call)
        context.requests.wake_by(until_s)

    def _end_call(self, task: _Task) -> None:
        task.call_id = 0
        del self._calling[task]

    def _give_up_source(self, task: _Task, *, has_denied: bool) -> None:
        task.failed[task.source], task.snapshot = has_denied, None

    def _on_answered(self, task: _Task, event: PeerAnswered, now: Instant) -> None:
        if event.call_id != task.call_id:
            return
        self._end_call(task)
        snapshot = task.snapshot
        if task.key in self._bodies.lacking:
            news = reply_of(event, BodyNews) if snapshot is None else None
            page = None if snapshot is None else reply_of(event, SnapshotPage)
            if isinstance(news, BodyNews):
                is_taken = self._takes_news(task, news, now)
            else:
                is_taken = (
                    snapshot is not None
                    and isinstance(page, SnapshotPage)
                    and self._takes_page(task, snapshot, page, now)
                )
            if not is_taken:
                self._give_up_source(task, has_denied=snapshot is None and event.status == Status.NO_BODY)
        if task.snapshot is not None and task.key in self._bodies.lacking:
            self._advance(task, now)  # A timer would take longer than the page.
        else:
            task.snapshot = None
            self._schedule(task, -inf)

    def _takes_news(self, task: _Task, news: BodyNews, now: Instant) -> bool:
        key, replica = task.key, self._context.replica
        if news.head:
            is_stored = is_head(news.head) and isinstance(
                replica.serve_repair(RepairRecord(key, news.head), replica.version, now), Repaired
            )
            if not is_stored or key not in self._bodies.lacking:
                return is_stored
        if news.step:
            return len(news.step) >= STEP_BYTES_MIN and self._takes_step(task, news.step, now)
        if self._bodies.find(key, news.state) is not None:
            return False  # Newer heads have come meanwhile, and this source does not have them.
        task.snapshot = Snapshot(news.state, is_ranked=news.is_ranked)
        return True

    def _takes_step(self, task: _Task, step: bytes, now: Instant) -> bool:
        if not step or not self._bodies.apply(task.key, step):
            return False
        self.steps_taken += 1
        task.progress_s, task.denials = now.monotonic_s, 0
        return True

    def _takes_page(self, task: _Task, snapshot: Snapshot, page: SnapshotPage, now: Instant) -> bool:
        if not snapshot.takes(page.leaves, page.following):
            return False
        self.pages_taken += 1
        task.progress_s, task.denials = now.monotonic_s, 0
        if not page.following:
            self.snapshots_taken += 1
            task.snapshot = None
            self._bodies.install(task.key, snapshot.state, snapshot.finish(), 0)
        return True

    # --- answers to peers; a state is the same everywhere, so they depend on no ring -----------------

    def _serve_pull(self, request: PullBody, _version: RingVersion, now: Instant) -> BodyNews | Refusal:
        key, head, bodies, replica = request.key, request.head, self._bodies, self._context.replica
        if not (record_is_valid(head) and is_head(head)):
            return bad_request("not a head")
        if key in bodies.holdings:
            replica.serve_repair(RepairRecord(key, head), replica.version, now)
        own = self._store.stored(key_slot(key), key) or b""
        is_ahead = is_head(own) and key not in bodies.lacking and own[:VERSION_BYTES] > head[:VERSION_BYTES]
        state = state_of(own if is_ahead else head)
        body = bodies.find(key, state)
        if body is None:
            return NO_BODY
        step = bodies.bridge(key, state, {*request.states}) if key in bodies.holdings else b""
        if not step or len(step) + len(own) > PAYLOAD_BYTES_MAX:
            step = b""
            bodies.pin(key, state, body)
        return BodyNews(state, body.is_ranked, step, own if is_ahead else b"")

    def _serve_snapshot(self, request: PullSnapshot, _version: RingVersion, _now: Instant) -> SnapshotPage | Refusal:
        body = self._bodies.find(request.key, request.state)
        if body is None:
            return NO_BODY
        leaves, following = body.page(request.start)
        if following:
            self._bodies.pin(request.key, request.state, body)
        return SnapshotPage(leaves, following)
