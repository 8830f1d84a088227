"""Upholds a full stop against a rival: a ring record that another member has made without knowing of the stop.

A node that cannot reach etcd records a full stop by itself, while others may still write to etcd. The nodes that use
such a stop save and exit, so it cannot be taken back. If a rival has the higher version, the stop is therefore added to
the rival. All nodes derive the same record.
"""

from __future__ import annotations

from zephyr.protocol.model import Member
from zephyr.ring.record import RingRecord


def uphold_stop(stop: RingRecord, newer: RingRecord) -> RingRecord:
    """Return the newer record, with the full stop if it is a rival that has left the data where it was.

    A record of the same number cannot follow the stop. Neither can a change that still reads from the stop's ring,
    because the stop ends only when all have returned or some have lost their places. The caller has not returned.
    """
    is_concurrent = newer.number == stop.number or newer.step == "copy"
    is_same_ring = newer.cluster_id == stop.cluster_id and newer.holders[:2] == stop.holders[:2]
    if newer.full_stop is None and is_concurrent and is_same_ring:
        return newer.with_absence(stop.by, stop.why, stop.full_stop)
    return newer


def uphold_own_stop(known: RingRecord, offered: RingRecord, own: Member) -> RingRecord:
    """Return the record to learn in place of `offered`. The stop of this process may arrive first or second."""
    older, newer = (known, offered) if known.version < offered.version else (offered, known)
    return uphold_stop(older, newer) if older.full_stop is not None and older.full_stop.stops(own) else offered
