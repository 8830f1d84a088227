"""A client that pops from a list and competes for a lock, for runs without eviction, expiry or a second lost owner.

- No item is popped twice. None vanishes, unless a pop has returned it or has had an unknown outcome.
- A lock that is taken with `SET NX` and released with `DELIFEQ` has one holder, although the losers release it too.
"""

from collections import Counter
from collections.abc import Callable
from functools import partial
from itertools import count
from random import Random
from typing import Any, TypeAlias

Send: TypeAlias = Callable[[list[bytes], Callable[[Any], None]], None]
"""Sends a command. The callback gets its reply or `UNKNOWN`, and is not called if the command was refused."""
UNKNOWN = object()
"""Stands for the reply to a request with an unknown outcome."""
POPPED_MAX = 3


class PopClient:
    """Uses one list and one lock, whose names begin with `prefix`."""

    def __init__(self, prefix: bytes, rng: Random, send: Send) -> None:
        self._list = prefix + b"list"
        self._lock = prefix + b"lock"
        self._rng = rng
        self._send = send
        self._names = (b"%d" % number for number in count())
        self._pushed: set[bytes] = set()
        self._perhaps_pushed: set[bytes] = set()
        self._found: Counter[bytes] = Counter()
        self._perhaps_popped_count = 0
        self._holder = b""

    def act(self) -> None:
        """Send one command, whether or not the earlier ones have ended."""
        self._rng.choice((self._push, self._pop, self._acquire, self._release))()

    def check_rest(self) -> None:
        """Read the list, after all other commands have ended."""
        self._send([b"lrange", self._list, b"0", b"-1"], self._on_rest)

    def _push(self) -> None:
        items = [next(self._names), next(self._names)]
        self._send([self._rng.choice((b"lpush", b"rpush")), self._list, *items], partial(self._on_pushed, items))

    def _on_pushed(self, items: list[bytes], reply: Any) -> None:
        (self._perhaps_pushed if reply is UNKNOWN else self._pushed).update(items)

    def _pop(self) -> None:
        most = self._rng.randint(1, POPPED_MAX)
        command = [self._rng.choice((b"lpop", b"rpop")), self._list, *([b"%d" % most] if most > 1 else [])]
        self._send(command, partial(self._on_popped, most))

    def _on_popped(self, most: int, reply: Any) -> None:
        if reply is UNKNOWN:
            self._perhaps_popped_count += most
        elif isinstance(reply, bytes | list):
            self._found.update([reply] if isinstance(reply, bytes) else reply)

    def _on_rest(self, items: Any) -> None:
        found = self._found + Counter(items)
        assert self._found, "no pop has returned an item"
        assert max(found.values()) == 1, f"an item of {self._list!r} was popped twice, or is back"
        assert found.keys() <= self._pushed | self._perhaps_pushed, f"a refused push has changed {self._list!r}"
        assert len(self._pushed - found.keys()) <= self._perhaps_popped_count, f"an item of {self._list!r} has vanished"

    def _acquire(self) -> None:
        token = next(self._names)
        self._send([b"set", self._lock, token, b"nx"], partial(self._on_answered, token))

    def _on_answered(self, token: bytes, reply: Any) -> None:
        if reply == "OK":
            assert not self._holder, f"{self._lock!r} has two holders"
            self._holder = token
        else:
            self._send([b"delifeq", self._lock, token], partial(self._on_released, None if reply is UNKNOWN else 0))

    def _release(self) -> None:
        token, self._holder = self._holder, b""
        if token:
            self._send([b"delifeq", self._lock, token], partial(self._on_released, 1))

    def _on_released(self, expected: int | None, reply: Any) -> None:
        assert reply is UNKNOWN or expected in (None, reply), f"DELIFEQ of {self._lock!r} gives {reply}, not {expected}"
