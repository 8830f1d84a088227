"""Upholds a full stop against a *concurrent* ring record: one that another member has made without knowing of the stop.

The invariant: once a node has saved its data for a full stop, the record that wins contains that stop.

A node that cannot reach etcd records a full stop by itself, while others may still write to etcd. The nodes that use
such a stop save and exit, so it cannot be taken back. If a concurrent record has the higher version, the stop is
therefore added to that record. All nodes derive the same result.

For example, n1 has lost etcd, gets a signal, and makes record 8 with the stop. Meanwhile n2 writes its own record 8 to
etcd, to add n4. That one wins, so n1 would seem to have crashed. `uphold_stop` returns it with the stop added.
"""

import dataclasses

from msgspec.structs import replace

from zephyr.protocol.model import Member, NodeId
from zephyr.ring.record import RingRecord


def uphold_stop(stop: RingRecord, other: RingRecord, own_id: NodeId) -> RingRecord:
    """Return `other`, with the full stop added if the two are concurrent and `own_id` still holds its data in `other`.

    A record of the same number cannot follow the stop. Neither can a change that still reads from the stop's ring,
    because the stop ends only when all have returned or some have lost their places. The caller has not returned.

    Members that the concurrent record has lost stay out, because they may have missed writes.
    """
    is_concurrent = other.number == stop.number or (other.step == "copy" and other.holders[:2] == stop.holders[:2])
    is_unaware = is_concurrent and other.full_stop is None and other.cluster_id == stop.cluster_id
    if stop.full_stop is None or not is_unaware:
        return other
    for concurrent in other, before_switch(other):
        places, config, lost = concurrent.holders
        remaining = tuple(place for place in stop.places if place.id not in lost)
        if (places, config) == (remaining, stop.config) and own_id in concurrent.holder_ids:
            lives = tuple(item for item in stop.full_stop.lives if item.id not in lost)
            return concurrent.with_absence(stop.by, stop.why, replace(stop.full_stop, lives=lives))
    return other


def before_switch(record: RingRecord) -> RingRecord:
    """Return a draft that reads from the previous ring again. In the step *switch*, that ring still gets all writes."""
    return dataclasses.replace(record, step="copy") if record.step == "switch" else record


def uphold_own_stop(known: RingRecord, received: RingRecord, own: Member) -> RingRecord:
    """Return the record to learn in place of `received`. The stop of this process may arrive first or second."""
    older, newer = (known, received) if known.version < received.version else (received, known)
    is_own = older.full_stop is not None and older.full_stop.stops(own)
    return uphold_stop(older, newer, own.id) if is_own else received
