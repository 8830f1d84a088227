"""SINTER and SDIFF without listing large sets: they ask those only about the members of a smaller one.

Each key is first read without a command. That brings a packed set whole, and of a large one the head, which has its
size. A large set then holds its key until the *candidates* are known: the members of the smallest set for SINTER, and
of the first for SDIFF. Its second read is one SMISMEMBER, so each set is still seen at a single moment.
"""

from typing import Any, Final

from zephyr.api.resp.run.fan_out import FanOut
from zephyr.api.resp.run.results import KeyShare
from zephyr.api.resp.run.work import PerKeyCommand
from zephyr.api.resp.session import RedisSession
from zephyr.api.resp.window import CommandBlock
from zephyr.protocol.model import Outcome, ReadRequest, Request
from zephyr.redis.replies import Array, PackedItems, opened, reply_bytes
from zephyr.store.large.head import body_bytes, is_head
from zephyr.store.record import ValueType, record_type

CANDIDATES_BYTES_MAX: Final = 256 << 10
LOOKUP_COST: Final = 4
"""A set is listed unless it is this many times as large as the candidates."""


def pipelined_read(session: RedisSession, command: PerKeyCommand) -> FanOut:
    """Return the fan-out for a read of a few keys."""
    is_narrowed = command.spec.name in ("sinter", "sdiff") and len(set(command.argv[1:])) == command.count
    return SmallestSetFirst(session, command) if is_narrowed else FanOut(session, alone=command)


class SmallestSetFirst(FanOut):
    """Runs a pipelined SINTER or SDIFF whose keys differ."""

    def __init__(self, session: RedisSession, command: PerKeyCommand) -> None:
        super().__init__(session, alone=command)
        self._is_difference = command.spec.name == "sdiff"
        self._large: list[tuple[int, CommandBlock]] = []
        """The sets that wait for their second read, with their sizes."""

    def _request(self, share: KeyShare) -> Request:
        return ReadRequest(share.key)

    def _block(self, place: int, request: Request) -> CommandBlock:
        block = super()._block(place, request)
        block.is_alone = True
        return block

    def keeps(self, block: CommandBlock) -> bool:
        """Keep a large set after its first read."""
        outcome = block.outcome
        if type(outcome) is not Outcome or outcome.replies is not None or outcome.record is None:
            return False
        if not is_head(outcome.record) or record_type(outcome.record) is not ValueType.SET:
            return False
        self._session.caller.room.give_back(block.room_bytes())
        self._large.append((body_bytes(outcome.record), block))
        self._continue()
        return True

    def take(self, block: CommandBlock) -> None:
        """Take a set. Of one that was asked about the candidates, keep those that it has."""
        share = self._wave[block.place]
        FanOut.take(self, block)
        result = share.result
        if block.argv[0] == b"smismember" and type(result) is list and isinstance(result[0], list | PackedItems):
            flags: Any = opened(result[0])
            result[0] = Array([member for at, member in enumerate(block.argv[2:]) if flags[at]], is_pairs=False)
        self._continue()

    def _continue(self) -> None:
        """Start the second reads once nothing else is open. Without candidates, list the set that will supply them."""
        large = self._large
        if not large or self._open > len(large):
            return
        large.sort(key=lambda item: item[1].place if self._is_difference else item[0])
        known = self._smallest_known()
        if known is None:
            self._read_again(large.pop(0)[1], None)
            return
        size_bytes = reply_bytes(known)
        whole: Any = opened(known) if size_bytes <= CANDIDATES_BYTES_MAX else None
        self._large = []
        for set_bytes, block in large:
            is_worth_it = whole is not None and LOOKUP_COST * size_bytes <= set_bytes
            self._read_again(block, whole.items or [b""] if is_worth_it else None)

    def _smallest_known(self) -> Array | PackedItems | None:
        """Return the candidates, if a set that has been read supplies them. After a failure, any will do."""
        sets: list[Array | PackedItems] = []
        for share in self._wave[:1] if self._is_difference else self._wave:
            result = share.result
            if result is not None:
                reply = result[0] if isinstance(result, list) else None
                sets.append(reply if isinstance(reply, Array | PackedItems) else Array([], is_pairs=False))
        return min(sets, key=reply_bytes) if sets else None

    def _read_again(self, block: CommandBlock, candidates: list[bytes] | None) -> None:
        share = self._wave[block.place]
        if candidates is not None:
            block.argv = share.commands[0] = [b"smismember", block.argv[1], *candidates]
        request = block.request = ReadRequest(share.key, commands=share.commands)
        request.names = ()  # The first read has counted as the hit.
        self._window.resume(block)
