"""The commands of a read on a large collection, part by part (`zephyr.redis.listings`), and their replies so far."""

from __future__ import annotations

from msgspec.msgpack import encode

from zephyr.protocol.limits import PAYLOAD_BYTES_MAX
from zephyr.protocol.model import Outcome, ReadRequest
from zephyr.protocol.operations import BodyReplies, ReadBody
from zephyr.redis.draft import Draft
from zephyr.redis.listings import PART_BYTES_USUAL, Windows, run_part
from zephyr.redis.replies import Error, Reply, pack_reply, reply_bytes, unpack_reply
from zephyr.redis.requests import reply_bytes_max
from zephyr.store.entry import unpack_entry
from zephyr.store.large.body import Body
from zephyr.store.large.head import without_change
from zephyr.updates.codec import decode_block


class Reading:
    """The reading of the state that one head names."""

    def __init__(self, request: ReadRequest, head: bytes, value_max: int, start: int = 0) -> None:
        self.head = without_change(head)
        self.start = start
        """Where the listing of the next command continues."""
        self.size_bytes = 0
        """The size of the replies, while more are to come."""
        self._request = request
        self._value_max = value_max
        self._replies: list[Reply] = []
        self._windows: Windows | None = None

    def message(self) -> ReadBody:
        """Return the question for the next part."""
        request, done = self._request, len(self._replies)
        return ReadBody(request.key, self.head, encode(request.commands[done:]), request.seed ^ done, self.start)

    def next_part(self, body: Body, now_unix_ms: int) -> tuple[list[Reply], int]:
        """Return the next replies, and where the last of them continues, or 0."""
        request, done, entry = self._request, len(self._replies), unpack_entry(self.head)
        assert entry is not None
        key = Draft(entry.with_body(body), now_unix_ms, self._value_max, request.seed ^ done)
        bytes_max = min(reply_bytes_max(self._value_max), PAYLOAD_BYTES_MAX - PART_BYTES_USUAL)
        return run_part(key, body, request.commands[done:], self.start, bytes_max)

    def answer(self, body: Body, now_unix_ms: int) -> tuple[BodyReplies, bool]:
        """Return the next part as a message, and whether it is the last."""
        replies, following = self.next_part(body, now_unix_ms)
        is_last = not following and len(replies) == len(self._request.commands)
        return BodyReplies(pack_reply(replies), following), is_last

    def takes(self, message: BodyReplies) -> bool:
        """Add the part in a peer's answer. Return False if it is malformed, which makes this reading useless."""
        try:
            replies, following = unpack_reply(message.replies), message.following
            if not isinstance(replies, list) or not 0 < len(replies) <= len(self._request.commands) - len(
                self._replies
            ):
                return False
            self.add(replies, following)
        except ValueError:
            return False
        return True

    def add(self, replies: list[Reply], following: int) -> None:
        """Add a part. Raises `ValueError` if it does not fit to the earlier ones."""
        if following and len(replies) == 1 and following <= self.start:
            raise ValueError("no progress")
        for at, reply in enumerate(replies):
            is_whole = not following or at < len(replies) - 1
            if isinstance(reply, Error) or (is_whole and self._windows is None):
                self._replies.append(reply)
                self._windows = None
                continue
            self._windows = self._windows or Windows(self._request.protocol)
            self._windows.add(reply)
            if is_whole:
                self._replies.append(self._windows.reply())
                self._windows = None
        self.start = 0 if self._windows is None else following
        if len(self._replies) < len(self._request.commands):
            self.size_bytes += reply_bytes(replies)

    def completes(self, outcome: Outcome) -> bool:
        """Put the replies into the outcome of the read, if no further part is needed. Return whether that is so."""
        request, bytes_max = self._request, reply_bytes_max(self._value_max)
        if len(self._replies) >= (1 if request.protocol else len(request.commands)):
            outcome.replies = self._replies
        elif not request.protocol and self.size_bytes > bytes_max:
            outcome.replies = Error(f"ERR the replies for one key exceed {bytes_max} bytes; nothing was changed")
        outcome.record = self.head
        return outcome.replies is not None


def reading_for(message: ReadBody, value_max: int) -> Reading:
    """Return the reading that a peer asks for. Raises `ValidationError`."""
    request = ReadRequest(message.key, seed=message.seed, commands=decode_block(message.commands))
    return Reading(request, message.head, value_max, message.start)
