"""What a client learns from `/cluster/routing` and `/cluster/slots`: which reads are strict, and who owns a key."""

from __future__ import annotations

from array import array
from binascii import crc_hqx
from collections.abc import Collection
from itertools import repeat
from typing import NamedTuple
from urllib.parse import parse_qsl

from zephyr.client._forks import copy_at_fork
from zephyr.client.errors import ClientError
from zephyr.client.messages import Response
from zephyr.text.readers import parse_boolean

SLOTS = 16_384
_BRACE = ord("{")
_MALFORMED = (ClientError, LookupError, TypeError, ValueError, OverflowError)
_NAMED_QUORUMS = ("quorum", "all")


class NodeFacts(NamedTuple):
    """What a node says of its quorums and its ring."""

    replicas: int
    read_quorum: int
    write_quorum: int
    member_count: int
    ring: str

    @classmethod
    def read(cls, response: Response) -> NodeFacts | None:
        """Return None if the response is anything else."""
        try:
            told = response.json()
            replicas, read, write, members = (int(told[name]) for name in cls._fields[:4])
            return cls(replicas, read, write, members, str(told["ring"]))
        except _MALFORMED:
            return None


class Quorums:
    """Tells whether a read is weak. Such a read must stay with the node that takes the client's writes."""

    def __init__(self) -> None:
        self._written: set[str] = set()
        """The quorums that this client's writes have named. A sloppy write counts as 0."""
        self._weakest: NodeFacts | None = None
        copy_at_fork(self, "_written")

    def follow(self, nodes: Collection[NodeFacts]) -> None:
        """Assume the lowest default quorums of these nodes."""
        if nodes:
            replicas, reads, writes, *_ = zip(*nodes, strict=True)
            self._weakest = NodeFacts(max(replicas), min(reads), min(writes), 0, "")

    def note_write(self, target: str) -> None:
        """Remember a write's quorum for good, because nobody can tell when all owners have that write."""
        query = target.partition("?")[2]
        for name, text in parse_qsl(query, keep_blank_values=True) if "w=" in query or "sloppy" in query else ():
            if name == "w":
                self._written.add(_spelled(text))
            elif name == "sloppy" and not _is_false(text):
                self._written.add("0")

    def is_weak(self, read_quorum: int | str | None) -> bool:
        """Return whether such a read may miss a write, as far as any node has told its quorums."""
        if (defaults := self._weakest) is None:
            return "0" in self._written
        replicas, reads, writes, _, _ = defaults
        if read_quorum is not None:
            reads = _count(_spelled(str(read_quorum)), replicas)
        if self._written:
            writes = min(writes, *[_count(text, replicas) for text in self._written.copy()])
        return reads + writes <= replicas


def _spelled(quorum: str) -> str:
    """Return one of a few spellings. What this client cannot read counts as 0."""
    text = quorum.strip().lower()
    return text if text in _NAMED_QUORUMS or (text.isascii() and text.isdecimal() and len(text) <= 2) else "0"


def _count(quorum: str, replicas: int) -> int:
    return replicas // 2 + 1 if quorum == "quorum" else replicas if quorum == "all" else int(quorum)


def _is_false(text: str) -> bool:
    try:
        return not parse_boolean(text)
    except ValueError:
        return False


class SlotMap(NamedTuple):
    """The owners of all slots by one ring."""

    ring: str
    members: list[str]
    ranks: list[array[int]]
    """Each has one owner of every slot, as an index of `members`."""

    @classmethod
    def read(cls, response: Response) -> SlotMap | None:
        """Return None if the response is no slot map."""
        try:
            told = response.json()
            found = cls(str(told["ring"]), list(map(str, told["members"])), [array("H", row) for row in told["owners"]])
        except _MALFORMED:
            return None
        is_whole = all(len(rank) == SLOTS and max(rank) < len(found.members) for rank in found.ranks)
        return found if is_whole and found.ranks else None

    def first_owners(self, node_ids: Collection[str]) -> array[int]:
        """Return for each slot the position of the first of these nodes that owns it, or else their number."""
        positions = {node_id: at for at, node_id in enumerate(node_ids)}
        position_of = [positions.get(member, len(node_ids)) for member in self.members].__getitem__
        return array("H", map(min, repeat(len(node_ids)), *[map(position_of, rank) for rank in self.ranks]))


def slot_of(key: bytes) -> int:
    """Return the slot of `zephyr.ring.slots`, which needs the server."""
    if _BRACE in key:
        tag, brace, _ = key.partition(b"{")[2].partition(b"}")
        key = tag if tag and brace else key
    return crc_hqx(key, 0) % SLOTS
