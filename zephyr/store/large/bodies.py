"""Keeps the body of each large collection up to date with its stored head.

Each stored head has a `HeldCollection`, its holding. A holding is *complete* if it has the body of the revision that
its head names. A new head usually carries the delta from the previous revision, which is applied at once. Otherwise the
key is *lacking*, until a long delta has been applied in time slices, or until `zephyr.replication.large.fetcher` has
fetched the missing deltas or a snapshot. A body is replaced as a whole, so no replica ever holds half a change.

The store charges the memory of a body to its head. Everything else is counted here, by its actual size:

    kept revisions   recent, pinned and lent ones (`zephyr.store.large.revisions`)
    the log          the deltas of all heads received, for replicas that have missed them, and for this one
    backlogs         the deltas that lacking keys have yet to apply
    new leaves       made by a delta that is being applied, or by a Paxos round whose head this node has not stored
    loans            `zephyr.store.large.loans`
"""

from collections.abc import Container

from zephyr.protocol.keys import Key
from zephyr.resources.scheduler import RunQueue
from zephyr.resources.slices import Meter, Sliced
from zephyr.store.large.body import Body, Snapshot, empty_body
from zephyr.store.large.deltas import DeltaBacklogs, DeltaLog
from zephyr.store.large.head import (
    CHANGES_MAX,
    NO_REVISION,
    applying,
    base_of,
    body_bytes,
    changing_bytes,
    is_head,
    is_ranked,
    pairs_in,
    revision_of,
    without_change,
)
from zephyr.store.large.holding import BRIDGE_BYTES_MAX, HeldCollection, MissingBody
from zephyr.store.large.loans import Loans
from zephyr.store.large.revisions import KEPT_BYTES, RevisionCache, RevisionLink
from zephyr.store.large.sharing import LazyFree, unshared_bytes
from zephyr.store.record import record_value


class _Build:
    """The progress of applying one delta to a body, or to a partial snapshot."""

    def __init__(self, delta: bytes, base: Body, snapshot: Snapshot | None) -> None:
        self.delta = delta
        self.base = base
        self.snapshot = snapshot
        self.meter = Meter()
        self.work = Sliced(applying(delta, base, self.meter, is_prefix=snapshot is not None))
        self.size_bytes = 0
        self.decoded_bytes = 0
        """Memory charged to the account `work`. A replica must follow its head, so it never waits for this memory."""


class Bodies:
    """Holds the bodies of a store's large collections, applies deltas to them, and accounts for their memory."""

    def __init__(self, memory_bytes: int, share: RunQueue) -> None:
        self._run_queue = share
        self.holdings: dict[Key, HeldCollection] = {}
        self.lacking: dict[Key, MissingBody] = {}
        """The keys that are not complete."""
        self.awaited: dict[Key, bytes] = {}
        """The keys that lacked their bodies at `await_lacking`, until they have that revision or a later one."""
        self.kept_bytes = 0
        """Memory beyond what is charged to heads. It is negative if a shared body is charged twice."""
        self.owed_bytes = 0
        """Memory for which the store may evict in slices: it is not in use yet, or only for a short time."""
        self.staged: dict[bytes, Body] = {}
        """Revision -> a body whose head may arrive soon: from a Paxos round of this node, or from its state file."""
        self.changed: dict[Key, None] = {}
        """The keys that have begun or ceased to be lacking, or may have got nearer to their bodies."""
        self.has_news = False
        """Whether `changed` has new keys, or `work_slice` new work. The fetcher resets this flag and `changed`."""
        self.loans = Loans(memory_bytes, self._count)
        self.unfreed = LazyFree(self._note_work)
        self._revisions = RevisionCache(memory_bytes, self.unfreed)
        self._work_account = share.account
        self._log = DeltaLog(memory_bytes)
        self._backlogs = DeltaBacklogs(memory_bytes)
        self._new_bytes = self._unused_bytes = 0
        """Memory of leaves that are charged to no head, and memory charged to heads for leaves yet to arrive."""
        self._builds: dict[Key, _Build] = {}
        """The long deltas. They run one after another, so that only the first has decoded changes and new leaves."""
        self._draft_bytes: dict[Key, int] = {}
        self._staged_bytes: dict[bytes, int] = {}

    def find(self, key: Key, revision: bytes) -> Body | None:
        """Return the body of a revision, if it is here. A revision has the same content on any node, under any key."""
        holding = self.holdings.get(key)
        link = None if holding is None else holding.latest
        if link is None or link.revision != revision:
            link = self._revisions.kept.get(revision) or self._revisions.latest.get(revision)
        return self.staged.get(revision) if link is None else link.body

    def arrival_bytes(self, record: bytes) -> int:
        """Return the further memory that the head of an absent key takes for a while: to log and to apply its delta."""
        if not is_head(record):
            return 0
        delta = record_value(record)
        return self._log.size_of(delta) + (len(delta) if base_of(delta) == NO_REVISION else 0)

    def pin(self, revision: bytes) -> None:
        """Keep a revision that `find` has returned, because its next page will be asked for."""
        self._revisions.pin(revision)
        self._count()

    def lend(self, revision: bytes) -> None:
        """Like `pin`, for a revision that RENAME or COPY will fetch."""
        self._revisions.pin(revision, is_lent=True)
        self._count()

    def count_draft(self, key: Key, size_bytes: int) -> None:
        """Count the new leaves of a Paxos round that runs in slices. `stage` or a size of 0 ends that."""
        self._new_bytes += size_bytes - self._draft_bytes.pop(key, 0)
        if size_bytes:
            self._draft_bytes[key] = size_bytes
        self._count()

    def stage(self, key: Key, revision: bytes, body: Body, replaced_bytes: int) -> None:
        """Keep the body that a Paxos round has made, for this node's replica and for the owners that cannot make it.

        `replaced_bytes` is the memory of the parts of the key's latest body that the round has rewritten.
        """
        holding, size_bytes = self.holdings.get(key), body.entries.size_bytes
        if self.loans.of(body) is not None:
            size_bytes = 0
        elif holding is not None and holding.latest is not None and replaced_bytes:
            size_bytes = min(size_bytes, replaced_bytes + max(0, size_bytes - holding.latest.body.entries.size_bytes))
        elif holding is not None and holding.latest is not None:
            size_bytes = unshared_bytes(body.entries, holding.latest.body.entries)
        self.staged[revision], self._staged_bytes[revision] = body, size_bytes
        self._new_bytes += size_bytes - self._draft_bytes.pop(key, 0)
        self._count()

    def withdraw(self, revision: bytes) -> None:
        """Unstage a body. The body stays for an owner that is still fetching it."""
        body = self.staged.pop(revision, None)
        if body is not None and revision in self._staged_bytes:
            self._new_bytes -= self._staged_bytes.pop(revision)
            self._revisions.end(RevisionLink(revision, body))
            self._count()

    def stage_saved(self, revision: bytes, body: Body) -> None:
        """Keep a body from the state file for its head. The caller counts its memory."""
        self.staged[revision] = body

    def withdraw_saved(self, revision: bytes) -> Body | None:
        """Unstage such a body, and return it if it was still staged."""
        return self.staged.pop(revision, None)

    def await_lacking(self) -> None:
        """Note the revisions that are missing now. A busy key may never be complete, but it does reach these."""
        self.awaited = {key: self.holdings[key].wanted for key in self.lacking}

    # --- what the store reports -----------------------------------------------------------------------

    def attach(self, key: Key, head: bytes, replaced: bytes, now_ms: int, *, is_copy: bool) -> None:
        """Follow a newly stored head. The delta of a copy is deferred, because a page may bring hundreds."""
        holding = self.holdings.get(key)
        if holding is None:
            holding = self.holdings[key] = HeldCollection()
        self._set_clock(now_ms)
        delta, lack = record_value(head), holding.lack
        if lack is not None:
            lack.has_gap = lack.has_gap or base_of(delta) != holding.wanted
            self._defer(key, lack, lack.head)
            lack.head = head
        revision = holding.wanted = revision_of(delta)
        self._log.add(holding, delta)
        if (body := self.find(key, revision)) is not None:
            self.install(key, revision, body)
        elif not is_copy and self._run_queue.has_time():
            self.apply(key, delta)
        if holding.latest is None or holding.latest.revision != revision:
            if lack is None:
                lack = holding.lack = self.lacking[key] = MissingBody(
                    without_change(replaced) if is_head(replaced) else b""
                )
                lack.head = head
            self._owe(holding)
            self._note_change(key)
        self._count()

    def overhear(self, key: Key, head: bytes) -> None:
        """Keep the delta of a head that came too late to be stored. It may be the one that is missing."""
        if (lack := self.lacking.get(key)) is not None:
            self._log.add(self.holdings[key], record_value(head))
            self._defer(key, lack, head)
            self._count()
            self._note_change(key)

    def detach(self, key: Key) -> None:
        """Forget a key whose head is gone."""
        holding = self.holdings.pop(key)
        self._end_lack(key, holding)
        self._end_chain(holding)
        holding.log = {}
        self._count()

    def expire(self, now_ms: int) -> None:
        """Forget what was kept for long enough."""
        self._set_clock(now_ms)
        self._count()

    def give_way(self, excess_bytes: int) -> int:
        """Drop pinned revisions that are worth less than values in a full store. Return the memory freed."""
        before_bytes = self.kept_bytes
        if self._revisions.pinned_bytes:
            self._revisions.give_way(excess_bytes)
            self._count()
        return before_bytes - self.kept_bytes

    # --- applying deltas ------------------------------------------------------------------------------

    def take_changed(self) -> dict[Key, None]:
        """Return the keys whose bodies have changed since the last call."""
        changed, self.changed = self.changed, {}
        self.has_news = False
        return changed

    def is_building(self, key: Key) -> bool:
        """Return whether a long delta is being applied to a key. When it is done, the key enters `changed`."""
        return key in self._builds

    def has_builds(self) -> bool:
        """Return whether any long delta is being applied."""
        return len(self._builds) > 0

    def has_work(self) -> bool:
        """Return whether `work_slice` has anything to do."""
        return self.has_builds() or len(self.unfreed.nodes) > 0

    def work_slice(self) -> None:
        """Continue the first long delta, and free some memory."""
        self._run_queue.spend(self.unfreed.free_slice())
        if self._builds:
            key = next(iter(self._builds))
            if self._advances(key, self._builds[key]):
                self._note_change(key)
            self._count()

    def next_delta(self, key: Key, goal: bytes) -> bytes:
        """Return the next delta from a local revision towards `goal`, or empty bytes if there is no path."""
        holding = self.holdings[key]
        path = holding.path(goal, lambda revision: revision == NO_REVISION or self.find(key, revision) is not None)
        return holding.first_delta(path) if path else b""

    def bridge(self, key: Key, goal: bytes, starts: Container[bytes]) -> bytes:
        """Like `next_delta`, from the revisions of a peer. It is also empty if a snapshot is smaller."""
        holding = self.holdings[key]
        path = holding.path(goal, lambda revision: revision in starts)
        if not path or sum([len(delta) for delta in path]) > max(BRIDGE_BYTES_MAX, body_bytes(path[0])):
            return b""
        return holding.first_delta(path)

    def apply(self, key: Key, delta: bytes, snapshot: Snapshot | None = None) -> None:
        """Apply a delta to its base, if that is here, or to a snapshot. A long delta continues in `work_slice`."""
        if snapshot is not None:
            base: Body | None = snapshot.body()
        else:
            base = (
                empty_body(is_ranked=is_ranked(delta))
                if base_of(delta) == NO_REVISION
                else self.find(key, base_of(delta))
            )
        if base is None:
            return
        self._end_build(key)
        build = _Build(delta, base, snapshot)
        if not self._advances(key, build):
            build = self._builds[key] = _Build(delta, base, snapshot) if self._builds else build
            self._weigh(build)
            self._note_work()
        self._count()

    def _advances(self, key: Key, build: _Build) -> bool:
        """Apply a delta for one time slice. Return whether it has finished or failed."""
        revision, work_before = revision_of(build.delta), build.meter.work
        try:
            is_done = build.work.advance()
        except ValueError:
            self._end_build(key)
            if build.snapshot is None:
                self._forget_delta(self.holdings[key], revision)
            else:
                self.begin_snapshot(key, None)
            return True
        finally:
            self._run_queue.spend(build.meter.work - work_before)
        if not is_done:
            if key in self._builds:
                self._weigh(build)
        elif build.snapshot is None:
            self.install(key, revision, build.work.result())
        else:
            self._end_build(key)
            build.snapshot.move(revision, build.work.result())
            self._pass(self.holdings[key], revision)
        return is_done

    def _weigh(self, build: _Build) -> None:
        size_bytes = len(build.delta) + min(build.meter.replaced_bytes, build.base.entries.size_bytes)
        self._new_bytes += size_bytes - build.size_bytes
        build.size_bytes = size_bytes
        if build.meter.work and not build.decoded_bytes:
            build.decoded_bytes = changing_bytes(min(pairs_in(build.delta), CHANGES_MAX), len(build.delta))
            self._work_account.add(build.decoded_bytes)

    def _end_build(self, key: Key) -> None:
        if self._builds and (build := self._builds.pop(key, None)) is not None:
            self._new_bytes -= build.size_bytes
            self._work_account.add(-build.decoded_bytes)

    def install(self, key: Key, revision: bytes, body: Body) -> None:
        """Make a body the latest of its key."""
        holding = self.holdings[key]
        self._end_build(key)
        if holding.latest is None or holding.latest.revision != revision:
            holding.latest = self._revisions.succeed(holding.latest, revision, body)
        self._new_bytes -= self._staged_bytes.pop(revision, 0)
        if self.loans.bytes_used and (loan := self.loans.of(body)) is not None:
            self.loans.close(loan)
        if revision == holding.wanted:
            self._end_lack(key, holding)
        else:
            self._drop_snapshot(holding, body)
            self._pass(holding, revision)
            if revision >= self.awaited.get(key, revision):
                self.awaited.pop(key, None)
        self._count()

    # --- lacking keys ---------------------------------------------------------------------------------

    def begin_snapshot(self, key: Key, snapshot: Snapshot | None) -> None:
        """Let a snapshot take the place and the memory of an outdated body, or of another snapshot."""
        holding = self.holdings[key]
        self._end_build(key)
        self._drop_snapshot(holding, None)
        self.lacking[key].snapshot = snapshot
        if snapshot is not None:
            self._end_chain(holding)
            self._pass(holding, snapshot.revision)
        self.count_snapshot(key)

    def count_snapshot(self, key: Key) -> None:
        """Update the memory accounting after a snapshot has changed in size."""
        self._owe(self.holdings[key])
        self._count()

    def add_to_backlog(self, key: Key, delta: bytes) -> None:
        """Keep a delta that was fetched."""
        self._backlogs.add(self.lacking[key], delta)
        self._count()

    def drop_backlog(self, key: Key) -> None:
        """Discard the backlog of a key, because a delta in the middle is lost."""
        self._backlogs.clear(self.lacking[key])
        self.lacking[key].is_fetching = False
        self._count()

    def _defer(self, key: Key, lack: MissingBody, head: bytes) -> None:
        """Add the delta of a head that is not stored to the backlog, if its base is here or is being fetched."""
        base = base_of(head)
        if base == revision_of(head) or revision_of(head) in lack.backlog or not self._backlogs.has_room():
            return
        if lack.is_fetching or base == NO_REVISION or base in lack.backlog or self.find(key, base) is not None:
            self.add_to_backlog(key, record_value(head))

    def _pass(self, holding: HeldCollection, reached: bytes) -> None:
        if holding.lack is not None:
            self._backlogs.remove_up_to(holding.lack, reached)
            self._owe(holding)

    def _forget_delta(self, holding: HeldCollection, revision: bytes) -> None:
        holding.log.pop(revision, None)
        if (lack := holding.lack) is not None:
            self._backlogs.remove(lack, revision)
            lack.head = without_change(lack.head) if revision == holding.wanted else lack.head

    def _owe(self, holding: HeldCollection) -> None:
        lack = holding.lack
        assert lack is not None
        body = holding.body if lack.snapshot is None else lack.snapshot.body()
        self._set_owed(lack, body_bytes(lack.head) - (0 if body is None else body.entries.size_bytes))

    def _set_owed(self, lack: MissingBody, owed_bytes: int) -> None:
        self._unused_bytes += max(0, owed_bytes) - max(0, lack.owed_bytes)
        self._new_bytes += max(0, -owed_bytes) - max(0, -lack.owed_bytes)
        lack.owed_bytes = owed_bytes

    def _drop_snapshot(self, holding: HeldCollection, successor: Body | None) -> None:
        if holding.lack is not None and holding.lack.snapshot is not None:
            tree, holding.lack.snapshot = holding.lack.snapshot.body().entries, None
            if successor is None or successor.entries is not tree:
                self.unfreed.add(tree, tree.size_bytes)

    def _end_lack(self, key: Key, holding: HeldCollection) -> None:
        if holding.lack is not None:
            self._end_build(key)
            self._drop_snapshot(holding, holding.body)
            self.drop_backlog(key)
            self._set_owed(holding.lack, 0)
            self.awaited.pop(key, None)
            del self.lacking[key]
            holding.lack = None
            self._note_change(key)

    def _end_chain(self, holding: HeldCollection) -> None:
        if holding.latest is not None:
            self._revisions.end(holding.latest)
            holding.latest = None

    # --- memory accounting ----------------------------------------------------------------------------

    def _set_clock(self, now_ms: int) -> None:
        self._revisions.expire(now_ms)
        self._log.expire(now_ms)

    def _note_work(self) -> None:
        self.has_news = True

    def _note_change(self, key: Key) -> None:
        self.changed[key], self.has_news = None, True

    def _count(self) -> None:
        passing_bytes = (
            self._revisions.pinned_bytes + self._backlogs.bytes_used + self._new_bytes + self.loans.bytes_used
        )
        self.kept_bytes = (
            self._revisions.recent_bytes + self._log.bytes_used + passing_bytes - self._revisions.shared_bytes
        )
        self.owed_bytes = self._unused_bytes + passing_bytes

    def check_invariants(self, heads: dict[Key, bytes]) -> None:
        """Assert that the holdings are those of the store's heads, and that the sums are right. For tests."""
        holdings, lacks = self.holdings, self.lacking.values()
        assert {key: item.wanted for key, item in holdings.items()} == {
            key: revision_of(head) for key, head in heads.items()
        }
        assert {*self.lacking} == {key for key, item in holdings.items() if item.revisions(1) != [item.wanted]}
        assert {*self.awaited, *self._builds} <= {*self.lacking}
        assert self._unused_bytes == sum(max(0, lack.owed_bytes) for lack in lacks)
        assert self._backlogs.bytes_used == sum(
            len(delta) + KEPT_BYTES for lack in lacks for delta in lack.backlog.values()
        )
        new_bytes = sum(self._draft_bytes.values()) + sum(self._staged_bytes.values())
        new_bytes += sum(build.size_bytes for build in self._builds.values())
        assert self._new_bytes == new_bytes + sum(max(0, -lack.owed_bytes) for lack in lacks)
        self._revisions.check_invariants()
