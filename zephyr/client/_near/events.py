"""Parses the body of `GET /changes` (docs/http-reference.md), in whatever pieces it arrives."""

from __future__ import annotations

import json
import re
from typing import NamedTuple
from urllib.parse import unquote_to_bytes

LINE_BYTES_MAX = 64 << 10
CHUNK_HEAD_BYTES_MAX = 256
TIME_MS_MAX = 1 << 53
_CHUNK_HEAD = re.compile(rb"\r\n([0-9a-fA-F]{1,15})(?:[ \t;][^\n]{0,200})?\r\n")
"""It includes the line break behind the previous chunk."""
VERSION = re.compile(r"[0-9a-f]{32}")


class Event(NamedTuple):
    """One event. Its times are by the node's clock, and count from the request."""

    sent_s: float
    watermark_s: float
    """All changes that were acknowledged before this time have been named."""
    is_reset: bool
    """Whether any key may have changed."""
    changes: dict[bytes, str]
    """Key -> version."""


class EventParser:
    """Holds at most one unfinished line. A node sends a plain body, but a proxy may send it in chunks."""

    def __init__(self, *, is_chunked: bool) -> None:
        self._is_chunked = is_chunked
        self._chunk_head = b"\r\n"
        self._chunk_left_bytes = 0
        self._line = b""

    def feed(self, data: bytes) -> list[Event]:
        """Return the events that these bytes complete. Raises ValueError, or EOFError at the last chunk."""
        lines = (self._line + (self._unchunked(data) if self._is_chunked else data)).split(b"\n")
        if max(map(len, lines)) > LINE_BYTES_MAX:
            raise ValueError(f"a line has more than {LINE_BYTES_MAX} bytes")
        self._line = lines.pop()
        return [_event(line[5:]) for line in lines if line.startswith(b"data:")]

    def _unchunked(self, data: bytes) -> bytes:
        data, at, pieces = self._chunk_head + data, 0, []
        while at < len(data):
            if self._chunk_left_bytes:
                pieces.append(piece := data[at : at + self._chunk_left_bytes])
                self._chunk_left_bytes -= len(piece)
                at += len(piece)
            elif head := _CHUNK_HEAD.match(data, at):
                self._chunk_left_bytes, at = int(head[1], 16), head.end()
                if not self._chunk_left_bytes:
                    raise EOFError
            elif len(data) - at > CHUNK_HEAD_BYTES_MAX or data.count(b"\n", at) > 1:
                raise ValueError("a chunk is malformed")
            else:
                break
        self._chunk_head = data[at:]
        return b"".join(pieces)


def _event(text: bytes) -> Event:
    try:
        fields = json.loads(text.decode())
        sent_ms, watermark_ms, named = fields["sent_ms"], fields["watermark_ms"], fields.get("changes", {})
        is_timed = type(sent_ms) is type(watermark_ms) is int and 0 <= watermark_ms <= sent_ms < TIME_MS_MAX
        if is_timed and all(map(VERSION.fullmatch, named.values())):
            changes: dict[bytes, str] = {}
            for name, version in named.items():
                key = unquote_to_bytes(name)
                changes[key] = max(version, changes.get(key, ""))  # A key has several spellings.
            return Event(sent_ms / 1000, watermark_ms / 1000, bool(fields.get("reset")), changes)
    except (ValueError, LookupError, TypeError, AttributeError, RecursionError):
        pass
    raise ValueError("an event is malformed")
