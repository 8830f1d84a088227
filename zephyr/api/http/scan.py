"""A listing of keys: its query, its cursors and its answer.

This module does not list keys itself. The caller asks `due` for the next question to the cluster, and passes the
resulting page to `take`, until the answer is complete. The module is pure: it does no I/O and never waits.

A cursor is base64url, without padding, of

    0       1: the version of this layout
    1..3    the slot, big-endian
    3..     the key after which it goes on; nothing: at the beginning of the slot

It names a place among all keys, and nothing about a node. Every node therefore accepts it, now and in later releases.
"""

from __future__ import annotations

import json
from base64 import urlsafe_b64decode, urlsafe_b64encode

from zephyr.api import errors
from zephyr.api.errors import RefusedError
from zephyr.api.http.requests import Requests
from zephyr.api.http.response import Response
from zephyr.api.http.responses import Responses
from zephyr.api.http.targets import Target, key_text
from zephyr.config import KEY_BYTES_MAX, SLOTS
from zephyr.protocol.model import ScanCursor, ScanPage, ScanRequest
from zephyr.ring.slots import key_slot

ROUNDS_MAX = 64
"""Limit of questions to the cluster for one answer. With a rare prefix, an answer may be empty, but have a cursor."""
CURSOR_VERSION = 1
CURSOR_CHARACTERS_MAX = (3 + KEY_BYTES_MAX) * 4 // 3 + 1
BEGINNING = ScanCursor(0, b"")


def cursor_text(cursor: ScanCursor) -> str:
    """Return a cursor as text for clients."""
    raw = b"%c%b%b" % (CURSOR_VERSION, cursor.slot.to_bytes(2, "big"), cursor.after_key)
    return urlsafe_b64encode(raw).rstrip(b"=").decode()


def parse_cursor(text: str) -> ScanCursor:
    """Read a cursor. Raises `RefusedError` (400) if no node can have written it."""
    try:
        raw = urlsafe_b64decode(text + "=" * (-len(text) % 4)) if len(text) <= CURSOR_CHARACTERS_MAX else b""
    except ValueError:
        raw = b""
    slot, after_key = int.from_bytes(raw[1:3], "big"), raw[3:]
    cursor = ScanCursor(slot, after_key)
    is_ours = len(raw) >= 3 and slot < SLOTS and (not after_key or key_slot(after_key) == slot)
    # The second check refuses other layout versions, and other spellings of the same bytes.
    if not is_ours or cursor_text(cursor) != text:
        raise RefusedError(errors.BAD_PARAMETER, "cursor: it is none that a node has given")
    return cursor


class Scan:
    """One client's listing."""

    def __init__(self, requests: Requests, target: Target, timeout_s: float) -> None:
        """Read the query. `timeout_s` is the default deadline. Raises `RefusedError` (400)."""
        self._options = requests.options("/scan", target.query)
        self._requests = requests
        self.timeout_s = self._options.timeout or timeout_s
        self._cursor: ScanCursor | None = parse_cursor(self._options.cursor) if self._options.cursor else BEGINNING
        self._keys: list[bytes] = []
        self._rounds = 0

    def due(self, elapsed_s: float) -> ScanRequest | None:
        """Return the next question to the cluster, `elapsed_s` after the start. None if the page is complete."""
        missing = self._options.limit - len(self._keys)
        remaining_s = self.timeout_s - elapsed_s
        is_enough = missing <= 0 or self._rounds == ROUNDS_MAX or (self._rounds and remaining_s <= 0)
        if is_enough or self._cursor is None:
            return None
        return ScanRequest(self._options.prefix or b"", missing, self._cursor, remaining_s)

    def take(self, page: ScanPage) -> None:
        """Add a page of the cluster. A failure ends the listing. Raises `RefusedError` if it is the first page."""
        if page.failure is None:
            self._rounds += 1
            self._keys += page.keys
            self._cursor = page.cursor
        elif self._rounds:
            self._rounds = ROUNDS_MAX
        else:
            problem = errors.FAILURES[page.failure]
            raise RefusedError(problem, page.detail or problem.title)

    def response(self, responses: Responses) -> Response:
        """Return the keys and the next cursor."""
        cursor = None if self._cursor is None else cursor_text(self._cursor)
        document = {"keys": [key_text(key) for key in self._keys], "cursor": cursor}
        return responses.page(json.dumps(document).encode() + b"\n", b"application/json")
