"""The interface between the HTTP adapter and the node.

The runtime implements it, and the tests have a simple version of their own.
"""

from __future__ import annotations

from collections.abc import Awaitable, Sequence
from typing import Protocol

from zephyr.protocol.model import (
    Explanation,
    FlushRequest,
    Instant,
    Outcome,
    ReadRequest,
    Request,
    ScanPage,
    ScanRequest,
    WriteRequest,
)


class Backend(Protocol):
    """Carries out the requests of clients, each within its own deadline or the cluster's."""

    def submit(self, request: Request, now: Instant) -> Outcome | Awaitable[Outcome]:
        """Start one request at the current time. Return its outcome, or an awaitable."""
        ...

    def submit_all(self, requests: Sequence[ReadRequest | WriteRequest]) -> list[Outcome] | Awaitable[list[Outcome]]:
        """Start requests for different keys together. Return their outcomes in the same order, or an awaitable."""
        ...

    def flush(self, request: FlushRequest) -> Outcome | Awaitable[Outcome]:
        """Remove all keys with a prefix. The request ends when no owner can answer with one of them."""
        ...

    def scan(self, request: ScanRequest) -> Awaitable[ScanPage]:
        """List keys from the cursor on.

        A page may have fewer keys than requested, or none, if its cursor says where to continue.
        """
        ...

    def explain(self, key: bytes) -> Awaitable[Explanation]:
        """Ask each node that may have an entry of a key for its state."""
        ...
