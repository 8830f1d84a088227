"""Without etcd, the state folder keeps the ring record, so that a node resumes its ring and founds no other.

A node keeps each record that it uses, also one in which it has no place. Its next process proposes that record if no
peer has sent one, and then waits for the absent members as it would with etcd (`zephyr.membership.startup_wait`).

    the kept record                                        is
    is damaged, or of another `--cluster` or release       ignored, with a warning
    is older than the state file's, or of another cluster  ignored: a release that keeps no record has run since
    is found by a node with etcd                           ignored, and removed once the node has a ring
    may follow from the record that a peer sends           used instead: that peer was paused, or stopped earlier
    does not follow from it                                ignored: the members that run have gone on without this node

The record in a state file outranks a peer's in the same way, also with etcd. While etcd is down, that peer may not know
that it was removed, and the two would otherwise make a majority of its outdated ring.

The file has `MAGIC`, a CRC-32 of the rest, the cluster's name, a line feed, and the text of the record.
"""

from typing import Final
from zlib import crc32

from zephyr.config import HASH_VERSION, Settings
from zephyr.protocol.events import Departure, Effect, KeepRing, Note
from zephyr.protocol.model import Instant, NodeId, TimelineEntry
from zephyr.ring.record import RingRecord, decode_record

MAGIC: Final = b"ZRING\x00\x01"
_HEAD_BYTES: Final = len(MAGIC) + 4


class KeptRing:
    """Decides what the state folder keeps, and whether this process resumes what an earlier one has kept."""

    def __init__(self, settings: Settings, version_max: int) -> None:
        """`version_max` is the highest cluster version that this process knows."""
        self.record: RingRecord | None = None
        """The record to resume, until this process has one."""
        self._settings = settings
        self._version_max = version_max
        self._has_file = False
        self._saved: RingRecord | None = None
        """The record in the state file, until this process has one."""

    def on_state_file(self, departure: Departure) -> None:
        """Take note of the state file. Even one that is too old to be used shows whether the kept record is current."""
        try:
            self._saved = decode_record(departure.record)
        except ValueError:
            self._saved = None

    def on_found(self, file: bytes, now: Instant) -> list[Effect]:
        """Take note of the file that an earlier process has kept."""
        self._has_file = True
        if self._settings.etcd:
            return []
        try:
            kept = self._usable(unpack(file, self._settings.cluster))
        except ValueError as error:
            detail = f"the ring record in --state-dir is ignored: {error}"
            return [Note(TimelineEntry(now.unix_ms, "kept-ring-ignored", self._settings.id, "ring", detail))]
        saved = self._saved
        is_outdated = saved is not None and (saved.cluster_id != kept.cluster_id or saved.version > kept.version)
        self.record = None if is_outdated else kept
        return []

    def _usable(self, kept: RingRecord) -> RingRecord:
        """Raise ValueError for a record at which this node would exit, in each of its starts."""
        if kept.cluster_version > self._version_max or kept.config.hash_version != HASH_VERSION:
            raise ValueError("another release has written it")
        return kept

    def newest(self, received: RingRecord) -> RingRecord:
        """Return the record to learn in place of the first one that a peer sends."""
        own = (kept for kept in (self.record, self._saved) if kept is not None)
        return next((kept for kept in own if _may_follow(kept, received, self._settings.id)), received)

    def on_adopted(self, record: RingRecord) -> list[Effect]:
        """Keep a record that this node now uses. With etcd, a file of an earlier process only becomes outdated."""
        had_file, self._has_file = self._has_file, False
        self.record = self._saved = None
        if self._settings.etcd:
            return [KeepRing(b"")] if had_file else []
        return [KeepRing(pack(record, self._settings.cluster))] if self._settings.state_dir else []


def _may_follow(kept: RingRecord, older: RingRecord, own_id: NodeId) -> bool:
    """Return whether the kept record may be a successor of another, and not the other side of a split brain.

    A predecessor has each place that had been given by then. If none of those is left, it must at least know this node.
    """
    if kept.cluster_id != older.cluster_id or kept.version <= older.version:
        return False
    early = [place for place in kept.places if place.since <= older.number]
    if not early:
        return older.owner_place(own_id) is not None
    return all((found := older.owner_place(place.id)) is not None and found.since == place.since for place in early)


def pack(record: RingRecord, cluster: str) -> bytes:
    """Return the file that keeps a record."""
    body = cluster.encode() + b"\n" + record.text
    return MAGIC + crc32(body).to_bytes(4) + body


def unpack(file: bytes, cluster: str) -> RingRecord:
    """Return the record in a file. Raises ValueError with the reason why it cannot be used."""
    body = file[_HEAD_BYTES:]
    if file[:_HEAD_BYTES] != MAGIC + crc32(body).to_bytes(4):
        raise ValueError("it is damaged")
    name, _, text = body.partition(b"\n")
    if name != cluster.encode():
        raise ValueError(f"it is of --cluster {name[:64].decode(errors='replace')!a}")
    return decode_record(text)
