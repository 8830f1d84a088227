"""A node's cache of Lua scripts, for EVALSHA.

After NOSCRIPT, clients send SCRIPT LOAD and try once more, perhaps on a pooled connection to another node. So a node
passes SCRIPT LOAD on to its peers, without waiting for them.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Callable
from typing import Final

from zephyr.api.backend import Backend
from zephyr.node.view import NodeView
from zephyr.protocol import features
from zephyr.protocol.model import Instant, NodeId, RingVersion
from zephyr.protocol.operations import Done, Fields, ShareScript, call_of
from zephyr.redis.lua.interpreter import Interpreter, script_sha
from zephyr.redis.lua.kinds import is_plainly_atomic
from zephyr.redis.lua.scripts import Scripts
from zephyr.redis.publishing import may_publish
from zephyr.resources.ledger import MemoryAccount

SCRIPT_OVERHEAD_BYTES: Final = 256
CLEARING_MAX: Final = 4
"""Limit of the split scripts that run at the same time, each with an interpreter."""


class ClearingLimits:
    """The limits of split scripts, which delete or remove across keys (`zephyr.api.resp.run.split_scripts`)."""

    def __init__(self) -> None:
        self.places = asyncio.Semaphore(CLEARING_MAX)
        self.spare: Interpreter | None = None
        """An idle interpreter, kept for the next script."""
        self.duration_max_s = 60.0
        """Includes the wait for one of the `places`."""
        self.cpu_max_s = 10.0
        """For all of a script's own instructions."""
        self.listing_bytes_max = 8 << 20
        """For the reply to one KEYS. A script may allocate that much more than others."""
        self.removals_max = 50_000
        """The commands of a script that only removes."""


class ScriptCache:
    """An LRU cache of script texts by their SHA. Clients send an evicted script again."""

    def __init__(self, account: MemoryAccount) -> None:
        self.texts: OrderedDict[bytes, bytes] = OrderedDict()
        self.plain: set[bytes] = set()
        """The texts that are known to be atomic without a trial run."""
        self._account = account
        self._interpreter: Scripts | None = None
        self.share: Callable[[bytes | None], None] = lambda _text: None

    def connect(self, node: NodeView, backend: Backend, tell: Callable[[list[NodeId], int, Fields], None]) -> None:
        """Exchange scripts with peers. `tell` sends them a request that gets no reply."""

        def share(text: bytes | None) -> None:
            if node.has(features.REDIS_UPDATES):
                tell([row.member.id for row in node.view.members], *call_of(ShareScript(text)))

        self.share = share
        backend.offer(ShareScript, self._receive)

    def _receive(self, message: ShareScript, _version: RingVersion, _now: Instant) -> Done:
        if message.text is None:
            self.clear()
        elif (sha := script_sha(message.text)) not in self.texts:
            self._keep(sha, message.text)
        return Done()

    @property
    def interpreter(self) -> Scripts:
        """Checks new scripts, and runs those without a key."""
        if self._interpreter is None:
            self._interpreter = Scripts()
        return self._interpreter

    def add(self, text: bytes) -> bytes:
        """Keep a script, and return its SHA. Raises `CommandError` if it does not compile."""
        sha = script_sha(text)
        if self.get(sha) is None:
            self.interpreter.compile(text)
            self._keep(sha, text)
        return sha

    def _keep(self, sha: bytes, text: bytes) -> None:
        self.texts[sha] = text
        self._account.add(len(text) + SCRIPT_OVERHEAD_BYTES)
        if is_plainly_atomic(text):
            self.plain.add(text)
        while self._account.used_bytes > self._account.bytes_max:
            oldest = self.texts.popitem(last=False)[1]
            self._account.add(-len(oldest) - SCRIPT_OVERHEAD_BYTES)
            self.plain.discard(oldest)

    def get(self, sha: bytes) -> bytes | None:
        """Return the text of a script."""
        text = self.texts.get(sha.lower())
        if text is not None:
            self.texts.move_to_end(sha.lower())
        return text

    def text_of(self, argv: list[bytes]) -> bytes | None:
        """Return the script of an EVAL or EVALSHA, if it is known."""
        return self.texts.get(argv[1].lower()) if b"sha" in argv[0].lower() else argv[1]

    def may_publish(self, argv: list[bytes], *, if_unknown: bool) -> bool:
        """Return whether the script of an EVAL or EVALSHA may publish."""
        text = self.text_of(argv)
        return if_unknown if text is None else may_publish(text, argv)

    def clear(self) -> None:
        """Forget all scripts."""
        self.texts.clear()
        self.plain.clear()
        self._account.add(-self._account.used_bytes)
