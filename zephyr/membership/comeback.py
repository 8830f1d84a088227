"""What a state file is worth, judged by the stop that it comes from and by the ring records that this life sees.

    kind      when                                                     its entries are checked against
    none      there is no file
    unknown   this node knows no ring record yet
    refused   the file is of another node or cluster, or is too old    nothing: they are dropped
    full      the record shows the full stop that the file is from     the files of their last owners
    single    otherwise                                                owners that stayed up

The record keeps a full stop until every member that is back has seen it. So a node that misses it has come too late,
and the others have gone on without it.
"""

from __future__ import annotations

from typing import Final, Literal, NamedTuple

from zephyr.config import Settings
from zephyr.protocol.events import Departure
from zephyr.protocol.model import Instant, NodeId
from zephyr.ring.record import RingRecord, decode_record

AHEAD_MAX_MS: Final = 60_000
"""A file from further in the future has an unknown age."""


class Outlook(NamedTuple):
    """A row of the table above. Only *unknown* changes, and *full*, which is refused if this node loses its place."""

    kind: Literal["none", "unknown", "refused", "single", "full"]
    reason: str = ""
    """Why the file is refused."""
    stop: str = ""
    """Identity of the full stop. Only files with the same one vote."""
    last: RingRecord | None = None
    """The record of the full stop. Its ring is settled, and gives the last owners."""
    given_up: frozenset[NodeId] = frozenset()
    """Last owners that have lost their place since. Nobody waits for their files."""


class Comeback:
    """Keeps the `Outlook` of this life."""

    def __init__(self, settings: Settings) -> None:
        self.outlook = Outlook("none")
        self._settings = settings
        self._departure: Departure | None = None
        self._saved: RingRecord | None = None

    @property
    def full_stop(self) -> RingRecord | None:
        """The file's record, if it is that of a full stop and this node knows no other yet."""
        saved = self._saved
        return saved if self.outlook.kind == "unknown" and saved is not None and saved.full_stop is not None else None

    def on_found(self, departure: Departure, now: Instant) -> None:
        """Take note of the file that this node starts with."""
        self._departure, self.outlook = departure, Outlook("unknown")
        age_ms = now.unix_ms - departure.saved_unix_ms
        if departure.node_id != self._settings.id:
            self._refuse(f"node {departure.node_id[:64]!a} saved it")
        elif age_ms > self._settings.tombstone_grace * 1000:
            self._refuse(f"it is {age_ms // 1000} s old, which is more than --tombstone-grace")
        elif age_ms < -AHEAD_MAX_MS:
            self._refuse(f"by this machine's clock, it is from {-age_ms // 1000} s in the future")
        else:
            try:
                self._saved = decode_record(departure.record)
            except ValueError as error:
                self._refuse(f"its ring record cannot be read: {error}")

    def newest(self, record: RingRecord) -> RingRecord:
        """Return the file's record of a full stop if this one lacks nothing but that stop. Otherwise return this one.

        etcd has such a record if it was down at the stop, or if it comes from a backup.
        """
        saved = self.full_stop
        if saved is None or record.step != "settled" or saved.version < record.version:
            return record
        is_same = (saved.cluster_id, saved.places, saved.shape) == (record.cluster_id, record.places, record.shape)
        return saved if is_same else record

    def observe(self, record: RingRecord) -> None:
        """Follow a record that this node has adopted."""
        departure, outlook, absence = self._departure, self.outlook, record.full_stop
        if departure is None or outlook.kind not in ("unknown", "full"):
            return
        if record.cluster_id != departure.cluster_id:
            self._refuse(f"it is from cluster id {departure.cluster_id[:16]!a}, and this is {record.cluster_id!a}")
        elif outlook.last is not None:
            gone = {place.id for place in outlook.last.places if not _is_kept(place.id, outlook.last, record)}
            self.outlook = outlook._replace(given_up=outlook.given_up | gone)
            if self._settings.id in gone:
                self._refuse("the cluster has gone on without this node")
        elif absence is not None and absence.stop == departure.stop:
            self.outlook = Outlook("full", stop=absence.stop, last=record)
        else:
            self.outlook = Outlook("single")

    def _refuse(self, reason: str) -> None:
        self.outlook = Outlook("refused", reason)


def _is_kept(node_id: NodeId, last: RingRecord, record: RingRecord) -> bool:
    """Return whether a member has owned data without a break since the last record."""
    before, place = last.place(node_id), record.owner_place(node_id)
    return before is not None and place is not None and place.since == before.since
