"""The check that makes a fetched slot count: enough of its previous owners must confirm all that it holds.

A new owner takes the place of one that has acknowledged writes. So it must know each of those writes, or have forgotten
up to it, and must hold no value that one of them has replaced. Until its check, its values are only candidates, whether
they come from its sources, from its own past or from a state file that is not current.

Each source sends the state of a slot with its pages (`zephyr.protocol.slot_states`). When all have done so, the slot
has its voters (`zephyr.replication.confirmation`):

    the voters are                         this node has then forgotten up to         and keeps
    N - W + 1 or more previous owners      the lowest version that so many have       what so many of them confirm
    fewer: those that are in sync          the highest of theirs                      what all of them confirm
    none                                   when the first owner began to fetch        only later writes

With one replica, no other owner could ever confirm a value, so nothing is dropped.

A voter confirms all values at once if it has forgotten nothing newer than the other sources have verified. That is the
usual case, and costs no request. Otherwise the values are checked one by one (`zephyr.replication.repair.value_check`).

A slot from a current state file, and one that gets fewer owners, pass the same check with this node's own vote.
Such a hand-over waits as long as only a silent owner can decide a value. It cannot keep the value unverified, because
fewer owners would then confirm it. Nor can it drop the value, because a silent owner is not lost.
"""

from collections.abc import Callable, Collection, Container, Iterable
from math import inf
from typing import Final, TypeAlias

from msgspec.structs import replace

from zephyr.protocol.model import Instant, NodeId, Version
from zephyr.protocol.slot_states import IN_SYNC, SlotState
from zephyr.replication.confirmation import Voters, voters_of
from zephyr.replication.loss.audit import LossAudit
from zephyr.replication.repair.own_slots import OwnSlots
from zephyr.replication.repair.transfer import TransferContext
from zephyr.replication.repair.value_check import UnverifiedSlot, ValueCheck
from zephyr.ring.ring import Owners
from zephyr.store.digest import DIGEST_MASK
from zephyr.store.ghosts import hash_key
from zephyr.store.record import VERSION_MAX, VERSION_ZERO, version_after

SLICE_SLOTS: Final = 1024
"""Slots that one slice judges, in about 3 ms."""
RETRY_S: Final = 0.5
"""Pause before a slot is judged again, because an owner has not answered about its values."""

_ADMITTED: Final = ""
"""Stands for the senders of the values that have come by a write, a hint or a read's repair."""
_FORMER: Final = " "
"""Stands for the sources that may no longer hold what they have sent: they have since passed a check, or forgotten."""


class _Sent:
    """What one source has sent of the open slots."""

    def __init__(self) -> None:
        self.complete: dict[int, SlotState] = {}
        self.begun: dict[int, SlotState] = {}
        """The state at the first page of a slot that takes several."""
        self.known: dict[int, Version] = {}
        """Slot -> the version up to which all values from this source are known to be current."""
        self.weakest: dict[int, SlotState] = {}
        """Slot -> the lowest sync state, and the least that the source had forgotten, when it has sent values."""

    def remove(self, slots: Iterable[int]) -> None:
        for slot in slots if self.complete or self.begun or self.known else ():
            self.complete.pop(slot, None)
            self.begun.pop(slot, None)
            self.known.pop(slot, None)
            self.weakest.pop(slot, None)


_Evidence: TypeAlias = tuple[
    Owners, tuple[SlotState | None, ...], tuple[Version | None, ...], SlotState | None, Version, Version, bool
]
"""The owners, the state and the `known` of each source, this node's own vote, when it began, what it has
forgotten, and whether any value has entered past the gate."""


def _has_moved_on(earlier: SlotState, later: SlotState) -> bool:
    return earlier.sync_state < later.sync_state or earlier.forgotten < later.forgotten


def _weaker(one: SlotState, other: SlotState) -> SlotState:
    if not _has_moved_on(other, one):
        return one
    return replace(one, sync_state=min(one.sync_state, other.sync_state), forgotten=min(one.forgotten, other.forgotten))


def _emptied_below(began: Version, states: dict[NodeId, SlotState]) -> Version:
    """Return from when a slot without voters keeps its writes. Other owners may have acknowledged some earlier."""
    since = min([state.since for state in states.values() if state.since], default=began)
    return min(began, max([since, *[state.forgotten for state in states.values()]]))


class SlotChecks:
    """Collects what the sources say of each slot that this node fetches, and judges the slot when all have sent it."""

    def __init__(
        self,
        transfers: TransferContext,
        own_slots: OwnSlots,
        audit: LossAudit,
        values: ValueCheck,
        *,
        on_passed: Callable[[list[int]], None],
        on_too_few: Callable[[list[NodeId], list[int]], None],
    ) -> None:
        """`on_too_few` gets the silent owners without which a hand-over cannot judge some slots."""
        self.open: set[int] = set()
        self._began = own_slots.began_by_slot
        self.pending: set[int] = set()
        """Those of the open slots that are not in sync. The others are handed over."""
        self._past_gate = transfers.past_gate
        self._untrusted = transfers.untrusted
        """Those of the pending slots that are not from a current state file."""
        self._transfers = transfers
        self._id = transfers.settings.id
        self._store = transfers.store
        self._watermarks = transfers.store.watermarks
        self._own_slots = own_slots
        self._audit = audit
        self._values = values
        self._on_passed = on_passed
        self._on_too_few = on_too_few
        self._sent: dict[NodeId, _Sent] = {}
        self._due: set[int] = set()
        self._postponed: set[int] = set()
        self._retry_s = inf
        self._absent: set[NodeId] = set()
        """The members that were dead, but not lost, at the last retry."""
        self._checked: dict[int, Version] = {}
        """The slots whose values are being checked one by one -> the version at which their voters have closed."""

    @property
    def has_slices(self) -> bool:
        """Whether `poll` would judge slots. The copies that they still lack come first."""
        return len(self._due) > 0 and not self._values.query.has_copies

    def deadline(self) -> float:
        """Return the monotonic second at which `poll` has other work."""
        return self._retry_s

    # --- rebalancing ----------------------------------------------------------------------------------

    def owners_changed(self, now: Instant) -> None:
        """Note that a scan for new slots begins. The slots that are being judged may have other voters now."""
        if self._watermarks.is_in_force:
            self._own_slots.began = began = version_after(self._transfers.clock.latest_unix_ms(now.unix_ms) - 1)
            self._watermarks.watch_admissions(began)
        self._values.cancel(self._checked)
        self._due, self._postponed, self._checked = set(), set(), {}

    def begin(self, slots: list[int], *, is_trusted: bool, is_in_sync: bool) -> None:
        """Open the slots that this node begins to fetch, unless they are open already."""
        opened = [slot for slot in slots if slot not in self.open] if self._watermarks.is_in_force else []
        self._values.cancel(opened)
        self.open.update(opened)
        self._began.update(dict.fromkeys(opened, self._own_slots.began))
        self.pending.update([] if is_in_sync else opened)
        self._untrusted.update([] if is_trusted else opened)
        own = self._sent.setdefault(self._id, _Sent())
        for slot in opened if not self._store.is_unused else []:
            self._watermarks.lowest_admitted.pop(slot, None)
            if self._store.size(slot):
                own.known[slot] = self._watermarks.verified[slot]

    def remove(self, slots: set[int]) -> None:
        """Give up the checks of these slots."""
        slots = slots & self.open
        self._values.cancel(slots & self._checked.keys())
        self._forget(slots)

    def _forget(self, slots: Collection[int]) -> None:
        for found in (self.open, self.pending, self._untrusted, self._past_gate, self._due, self._postponed):
            found.difference_update(slots)
        if not self.open:
            self.open.clear()  # A set keeps its table otherwise.
            self._began.clear()
            self._sent, self._checked = {}, {}
            return
        for sent in self._sent.values():
            sent.remove(slots)
        for slot in slots:
            self._began.pop(slot, None)
            self._checked.pop(slot, None)

    def take_values(self, source: NodeId, states: dict[int, SlotState], known: dict[int, Version]) -> None:
        """Note a page: the state of its slots, and how far its values are known to be current."""
        sent = self._sent.setdefault(source, _Sent())
        for slot in known.keys() & self.open:
            sent.known[slot] = min(known[slot], sent.known.get(slot, VERSION_MAX))
            if slot in states:
                sent.begun.setdefault(slot, states[slot])
                sent.weakest[slot] = _weaker(sent.weakest.get(slot, states[slot]), states[slot])

    def take_slots(self, source: NodeId, states: dict[int, SlotState]) -> None:
        """Note the slots that a source has sent in full. Only its closing before their first pages counts."""
        sent = self._sent.setdefault(source, _Sent())
        for slot in states.keys() & self.open:
            state, first = states[slot], sent.begun.pop(slot, None)
            if first is not None and first.closed < state.closed:
                state = replace(state, closed=first.closed)
            sent.complete[slot] = state
            if _has_moved_on(sent.weakest.get(slot, state), state):
                del sent.weakest[slot]
                former = self._sent.setdefault(_FORMER, _Sent()).known
                former[slot] = min(sent.known.pop(slot), former.get(slot, VERSION_MAX))

    def end(self, slots: set[int]) -> None:
        """Note that these slots wait for no source that can answer."""
        self._due |= (slots & self.open) - self._checked.keys() - self._postponed

    def rest(self) -> None:
        """Note that no slot is open, and no scan may open one."""
        self._own_slots.began = self._own_slots.started = b""
        self._own_slots.late_writes.clear()

    # --- results --------------------------------------------------------------------------------------

    def poll(self, living: Container[NodeId], now: Instant, *, has_time: bool) -> None:
        """With `has_time`, judge the next slice of slots."""
        if now.monotonic_s >= self._retry_s:
            self._retry(living, now)
        if has_time and self.has_slices:
            self.judge([self._due.pop() for _ in range(min(SLICE_SLOTS, len(self._due)))], now)

    def _retry(self, living: Container[NodeId], now: Instant) -> None:
        """Let the postponed slots be judged again, except for those that wait for the same dead owner as before.

        That owner either returns, or the ring calls it lost.
        """
        holders, lost = self._audit.holders, self._audit.lost
        absent = {member.id for member in holders.members if member.id not in living and member.id not in lost}
        blocked = {slot for slot in self._postponed if not absent.isdisjoint(holders.owners(slot))}
        waiting = blocked if absent == self._absent else set()
        self._due |= self._postponed - waiting
        self._postponed = waiting
        self._absent = absent
        self._retry_s = now.monotonic_s + RETRY_S if waiting else inf

    def judge(self, slots: list[int], now: Instant) -> None:
        """Judge open slots that wait for no source."""
        watermarks, holders = self._watermarks, self._audit.holders
        senders, tables = [*self._sent, _ADMITTED], list(self._sent.values())
        completes = [sent.complete for sent in tables]
        knowns = [*[sent.known for sent in tables], watermarks.lowest_admitted]
        alike: dict[_Evidence, list[int]] = {}  # Most slots share their evidence.
        for slot in slots:
            own = None if slot in self._untrusted else self._own_slots.state(slot)
            states, known = tuple([it.get(slot) for it in completes]), tuple([it.get(slot) for it in knowns])
            began, forgotten, is_past_gate = self._began[slot], watermarks.forgotten(slot), slot in self._past_gate
            evidence = (holders.owners(slot), states, known, own, began, forgotten, is_past_gate)
            alike.setdefault(evidence, []).append(slot)
        for (owners, states, known, own, _, _, _), group in alike.items():
            by_owner = {senders[at]: state for at, state in enumerate(states) if state is not None}
            if own is not None:
                by_owner[self._id] = own
            by_sender = {senders[at]: version for at, version in enumerate(known) if version is not None}
            self._judge_alike(group, owners, by_owner, by_sender, now)

    def _judge_alike(
        self,
        slots: list[int],
        owners: Owners,
        states: dict[NodeId, SlotState],
        known: dict[NodeId, Version],
        now: Instant,
    ) -> None:
        """Judge slots with the same evidence. `known` has each sender of values, and how far those are current."""
        audit, watermarks = self._audit, self._watermarks
        all_states = states if self._id in states else {**states, self._id: self._own_slots.state(slots[0])}
        voters = voters_of(self._transfers.settings, all_states, owners, audit.lost)
        silent = [owner for owner in owners if owner not in states and owner not in audit.lost]
        if voters.are_too_few and silent and self._id in states:
            # A silent owner is not lost. It is still a source of the slots from a state file.
            if handed_over := [slot for slot in slots if slot not in self.pending]:
                self._on_too_few(silent, handed_over)
            return
        others = [states[voter].closed for voter in voters.ids if voter != self._id]
        closed = min(others, default=watermarks.closed if voters.ids else VERSION_ZERO)
        closed = min(closed, self._transfers.closing.proposal(now))
        self._transfers.closing.close(max(others, default=b""), now)
        if audit.holders.replicas == 1 and audit.ring.replicas == 1:
            self._pass(slots, closed)
            return
        below, is_confirmed = self._inherit(slots, voters, states, known)
        if below > self._began[slots[0]]:
            # A value that was written here since then is in no `known`, and its deletion may be forgotten by now.
            closed = min(closed, self._began[slots[0]])
        if not voters.ids:
            kept = {slot for slot in slots if self._has_only_copy(slot, known)}
            audit.note_emptied([slot for slot in slots if slot not in kept], has_dropped=self._id in known)
            self._pass(sorted(kept), closed)
            slots = [slot for slot in slots if slot not in kept]
        if is_confirmed:
            self._pass(slots, closed)
        else:
            self._checked.update(dict.fromkeys(slots, closed))
            unverified_slots = {slot: UnverifiedSlot(min(known.values()), below, self._on_checked) for slot in slots}
            for unverified in unverified_slots.values():
                unverified.is_emptied = not voters.ids
            self._values.begin(unverified_slots)

    def _inherit(
        self, slots: list[int], voters: Voters, states: dict[NodeId, SlotState], known: dict[NodeId, Version]
    ) -> tuple[Version, bool]:
        """Forget as much as the voters have. Return up to where values must be current, and whether all of them are.

        From now on, the store admits only values that the voters would confirm.
        """
        watermarks = self._watermarks
        forgotten = sorted([states[voter].forgotten for voter in voters.ids])
        below = forgotten[voters.need - 1] if forgotten else _emptied_below(self._began[slots[0]], states)
        self._transfers.closing.note_forgotten(below if forgotten else VERSION_ZERO)
        below = max(below, voters.refuted)
        confirming = [voter for voter in voters.ids if self._confirms_all(voter, states[voter], known)]
        for slot in slots if below > VERSION_ZERO else []:
            watermarks.forget(slot, below)
        if slots[0] in self._past_gate:
            return watermarks.forgotten(slots[0]), False
        return below, (len(confirming) >= voters.need and not voters.refuted) or not known

    def _confirms_all(self, owner: NodeId, state: SlotState, known: dict[NodeId, Version]) -> bool:
        """An owner holds the values that it has sent. The others must be current up to what it has forgotten."""
        return owner == self._id or all(state.forgotten <= known[sender] for sender in known if sender != owner)

    def _has_only_copy(self, slot: int, known: dict[NodeId, Version]) -> bool:
        """Return whether all values of a slot are from one source in sync, which was lost between two of its pages."""
        senders = [sender for sender in known if sender != _ADMITTED]
        state = self._sent[senders[0]].begun.get(slot) if len(senders) == 1 else None
        return state is not None and state.sync_state == IN_SYNC

    def _on_checked(self, slot: int, unverified: UnverifiedSlot, now: Instant) -> None:
        closed = self._checked.pop(slot)
        if unverified.is_decided:
            self._pass([slot], closed)
        elif slot in self._untrusted or slot not in self.pending:
            self._postponed.add(slot)
            self._retry_s = min(self._retry_s, now.monotonic_s + RETRY_S)
        else:
            self._pass([slot], VERSION_ZERO)  # It is from a state file. Reads and anti-entropy judge its values.

    def _pass(self, slots: list[int], closed: Version) -> None:
        """Let slots count. Their values are verified up to the version at which the voters have closed."""
        if not slots:
            return
        store = self._store
        self._watermarks.verify(slots, closed)
        if store.has_evicted:
            # Of a value that it has evicted, this node may have inherited a deletion without having seen it.
            digest = hash_key(self._id.encode() + self._own_slots.began) & DIGEST_MASK
            for slot in self._untrusted.intersection(slots):
                store.tree.disturb(slot, digest)
        self._forget(slots)
        self._transfers.progress += 1
        self._on_passed(slots)
