"""EVAL, EVALSHA and SCRIPT. The node of the connection turns a SHA into the text, and the key's owner gets the text.

After NOSCRIPT, clients send SCRIPT LOAD and try once more, perhaps on a pooled connection to another node. So a node
passes SCRIPT LOAD on to its peers, without waiting for them.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from typing import Final

from zephyr.api.admission import TINY_BYTES
from zephyr.api.resp.session import Session
from zephyr.node import Node
from zephyr.protocol.model import Instant, NodeId, RingVersion
from zephyr.protocol.operations import Done, Fields, ShareScript, call_of
from zephyr.redis.blocks import SCRIPTS_OFF
from zephyr.redis.replies import OK, CommandError, Reply, reply_bytes
from zephyr.redis.requests import run_without_key
from zephyr.redis.scripts import Scripts, script_key, script_sha

CACHE_BYTES_MAX: Final = 4 << 20
SCRIPT_OVERHEAD_BYTES: Final = 256


class NoRoom:
    """Stands for a reply that was dropped."""

    def __init__(self, size_bytes: int) -> None:
        self.size_bytes = size_bytes


class ScriptCache:
    """The texts of scripts by their SHA. The least recently used ones make room; clients then send them again."""

    def __init__(self) -> None:
        self.texts: OrderedDict[bytes, bytes] = OrderedDict()
        self._size_bytes = 0
        self._interpreter: Scripts | None = None
        self.share: Callable[[bytes | None], None] = lambda _text: None

    def connect(self, node: Node, tell: Callable[[list[NodeId], int, Fields], None]) -> None:
        """Exchange scripts with peers. `tell` sends them a request that gets no answer."""

        def share(text: bytes | None) -> None:
            if node.calls.supports(ShareScript):
                tell([row.member.id for row in node.view.members], *call_of(ShareScript(text)))

        self.share = share
        node.services.add(ShareScript, self._receive)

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
        self._size_bytes += len(text) + SCRIPT_OVERHEAD_BYTES
        while self._size_bytes > CACHE_BYTES_MAX:
            self._size_bytes -= len(self.texts.popitem(last=False)[1]) + SCRIPT_OVERHEAD_BYTES

    def get(self, sha: bytes) -> bytes | None:
        """Return the text of a script."""
        text = self.texts.get(sha.lower())
        if text is not None:
            self.texts.move_to_end(sha.lower())
        return text

    def text_of(self, words: list[bytes]) -> bytes | None:
        """Return the script that a command calls, if any."""
        name = words[0].lower() if len(words) > 1 else b""
        return words[1] if name == b"eval" else self.get(words[1]) if name == b"evalsha" else None

    def clear(self) -> None:
        """Forget all scripts."""
        self.texts.clear()
        self._size_bytes = 0


def _cache(session: Session) -> ScriptCache:
    if not session.commands.settings.runs_scripts:
        raise CommandError(SCRIPTS_OFF)
    return session.api.scripts


def eval_(session: Session, text: bytes, *arguments: bytes) -> list[bytes]:
    """EVAL script numkeys [key] [argument ...]."""
    words = [b"eval", text, *arguments]
    script_key(words)
    _cache(session).add(text)
    return words


def evalsha(session: Session, sha: bytes, *arguments: bytes) -> list[bytes]:
    """EVALSHA sha numkeys [key] [argument ...]."""
    text = _cache(session).get(sha)
    if text is None:
        raise CommandError("NOSCRIPT No matching script. Please use EVAL.")
    return [b"eval", text, *arguments]


def run_here(session: Session, words: list[bytes]) -> object:
    """Run an EVAL that has no key. Return its reply, or `NoRoom` if that has to wait for the budget."""
    reply = _run(session, words)
    size_bytes = reply_bytes(reply)
    is_kept = size_bytes <= TINY_BYTES or session.commands.admission.take_room(session.caller, size_bytes)
    return reply if is_kept else NoRoom(size_bytes)


async def run_with_room(session: Session, words: list[bytes], dropped: NoRoom) -> object:
    """Run such a script again, which is safe because it changes nothing. Raises `RefusedError`."""
    await session.commands.admission.room(session.caller, dropped.size_bytes)
    return _run(session, words)


def _run(session: Session, words: list[bytes]) -> Reply:
    commands = session.commands
    return run_without_key(words, _cache(session).interpreter, commands.now().unix_ms, commands.settings.value_max)


def load(session: Session, text: bytes) -> object:
    """SCRIPT LOAD script."""
    sha = _cache(session).add(text)
    session.api.scripts.share(text)
    return sha


def exists(session: Session, *shas: bytes) -> object:
    """SCRIPT EXISTS sha [sha ...]."""
    cache = _cache(session)
    return [int(cache.get(sha) is not None) for sha in shas]


def flush(session: Session, *options: bytes) -> object:
    """SCRIPT FLUSH [ASYNC | SYNC]."""
    if [option.lower() for option in options] not in ([], [b"async"], [b"sync"]):
        raise CommandError("ERR SCRIPT FLUSH only support SYNC|ASYNC option")
    _cache(session).clear()
    session.api.scripts.share(None)
    return OK
