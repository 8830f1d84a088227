"""Scores as bytes that sort like them, and the three ways to write a range of a sorted set."""

from __future__ import annotations

from struct import Struct
from typing import Final

from zephyr.redis.arguments import index_span, integer
from zephyr.redis.collection import SCORE_BYTES, Ranked
from zephyr.redis.floats import lenient_double
from zephyr.redis.replies import CommandError

_DOUBLE: Final = Struct(">d")
_BITS: Final = Struct(">Q")
_SIGN: Final = 1 << 63
_ALL: Final = (1 << 64) - 1


def pack_score(score: float) -> bytes:
    """Return the double's bits with the sign flipped, or all flipped if it is negative. -0 becomes 0."""
    bits: int = _BITS.unpack(_DOUBLE.pack(0.0 if score == 0 else score))[0]
    return _BITS.pack(bits ^ (_ALL if score < 0 else _SIGN))


def unpack_score(packed: bytes) -> float:
    """Return the score at the start of a value or a sort key."""
    bits: int = _BITS.unpack_from(packed)[0]
    score: float = _DOUBLE.unpack(_BITS.pack(bits ^ (_SIGN if packed[0] & 0x80 else _ALL)))[0]
    return score


class Range:
    """A range as the client wrote it. Creating one checks it, which comes before the check of the key's type."""

    def ranks(self, members: Ranked) -> tuple[int, int]:
        """Return the first rank in the range, and the one after its last. The second is never the lower one."""
        raise NotImplementedError


class ByIndex(Range):
    """Two inclusive indexes. Negative ones count from the other end."""

    def __init__(self, first: bytes, last: bytes, *, is_reverse: bool = False) -> None:
        self._first, self._last, self._is_reverse = integer(first), integer(last), is_reverse

    def ranks(self, members: Ranked) -> tuple[int, int]:  # noqa: D102
        count = members.count()
        start, stop = index_span(self._first, self._last, count)
        return (count - stop, count - start) if self._is_reverse else (start, stop)


class ByScore(Range):
    """Two scores. One after a `(` is exclusive."""

    def __init__(self, low: bytes, high: bytes) -> None:
        self._start = _score_limit(low, is_past=low.startswith(b"("))
        self._stop = _score_limit(high, is_past=not high.startswith(b"("))

    def ranks(self, members: Ranked) -> tuple[int, int]:  # noqa: D102
        start = members.rank(self._start)
        return start, max(start, members.rank(self._stop))


def _score_limit(text: bytes, *, is_past: bool) -> bytes:
    """Return bytes that sort before all members with a score, or past them."""
    text = text.removeprefix(b"(")
    packed = pack_score(lenient_double(text.lstrip(), "ERR min or max is not a float") if text else 0.0)
    return _BITS.pack(_BITS.unpack(packed)[0] + 1) if is_past else packed


class ByLex(Range):
    """Two of `-`, `+`, `[member` and `(member`. As in Redis, it has a meaning only if all scores are equal."""

    def __init__(self, low: bytes, high: bytes) -> None:
        for text in (low, high):
            if text not in (b"-", b"+") and not text.startswith((b"[", b"(")):
                raise CommandError("ERR min or max not valid string range item")
        self._low, self._high = low, high

    def ranks(self, members: Ranked) -> tuple[int, int]:  # noqa: D102
        start = _lex_rank(members, self._low, is_past=self._low.startswith(b"("))
        return start, max(start, _lex_rank(members, self._high, is_past=self._high.startswith(b"[")))


def _lex_rank(members: Ranked, text: bytes, *, is_past: bool) -> int:
    if text == b"-" or not members.count():
        return 0
    if text == b"+":
        return members.count()
    return members.rank(members.between(0, 1)[0][:SCORE_BYTES] + text[1:] + (b"\0" if is_past else b""))
