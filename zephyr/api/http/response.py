"""An answer, before it becomes bytes. It stands in a module of its own, because mypyc cannot compile it."""

from __future__ import annotations

from msgspec import Struct


class Response(Struct, gc=False):
    """A complete answer. An answer to HEAD is sent with the same headers, but without its body."""

    status: int
    lines: bytes
    """The encoded headers, each with its line end."""
    body: bytes = b""

    @property
    def headers(self) -> tuple[tuple[bytes, bytes], ...]:
        """Names and values."""
        pairs = [line.partition(b": ") for line in self.lines.split(b"\r\n")[:-1]]
        return tuple((name, value) for name, _, value in pairs)
