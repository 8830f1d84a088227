"""Counts the keys that a node takes with it if it exits now, without saving.

A slot is safe if one of the members that remain has it: another owner by the ring that reads use, or a new owner that
has reported the end of its copying. Which values such a member keeps of a slot is its own decision, so the copies that
a full cache leaves out or evicts do not count. A member that is only silent remains, because it may well be serving.
"""

from collections.abc import Iterator

from zephyr.membership.reconciler import Reconciler
from zephyr.protocol.keys import DATABASES
from zephyr.protocol.model import ClusterView, NodeId
from zephyr.ring.record import RingRecord
from zephyr.ring.ring import Ring
from zephyr.store.store import Store


def remaining_members(reconciler: Reconciler, record: RingRecord, view: ClusterView) -> set[NodeId]:
    """Return the other members that neither leave nor have exited, or that keep their data in a state file."""
    has_exited, known = reconciler.proposer.admin_commands.has_exited, {*record.ids, *record.holder_ids}
    return {
        row.member.id
        for row in view.members
        if row.member.id != reconciler.settings.id
        and (row.member.id in known or row.gossip == "alive")
        and (row.is_restarting or (row.member.state != "leaving" and not has_exited(row.member.id)))
    }


def slots_left_behind(
    reconciler: Reconciler, record: RingRecord, remaining: set[NodeId], store: Store, *, read: Ring, new: Ring
) -> Iterator[int]:
    """Yield the number of values in each slot that no remaining member has. Some may have been copied already.

    `read` is the ring that reads use, and `new` the one that the record changes to.
    """
    own, progress = reconciler.settings.id, reconciler.progress
    holding = remaining.intersection(record.holder_ids)
    copied = {it for it in remaining if progress.has_copied(it) and progress.report(it).ring_version == record.version}
    for slot in store.occupied_slots():
        owners = read.owners(slot)
        if own in owners and holding.isdisjoint(owners) and copied.isdisjoint(new.owners(slot)):
            yield sum([store.count(slot, database) for database in range(DATABASES)])
