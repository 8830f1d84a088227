"""The interfaces of a copy's source and target, the values that pass between them, and their errors."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Literal, NamedTuple, Protocol, TypeAlias

from zephyr.errors import ZephyrError
from zephyr.system.clock import monotonic_s

Written: TypeAlias = Literal["copied", "kept", "gone"]
Item: TypeAlias = tuple[bytes, ...]
"""One member of a collection, as the arguments of the command that adds it."""
Warn: TypeAlias = Callable[[str], object]
"""Takes a warning, on any thread. A text may come many times, and there are only a few different ones."""
SCRATCH_PREFIX = b"zephyr-copy:"
"""The start of the keys under which a copy builds large collections."""


class RefusedKeyError(ZephyrError):
    """One key cannot be copied. This says nothing about other keys."""


class ChangedError(RefusedKeyError):
    """A collection was deleted, evicted or replaced on its way. Another attempt may succeed."""


class SkippedError(ZephyrError):
    """No key of this kind can be copied. Keys are counted by the text."""


class DatabaseSkippedError(SkippedError):
    """One side does not offer the key's database."""


class ListedKey(NamedTuple):
    """A key of the source."""

    database: int
    key: bytes
    share: float
    """About how much of its database has been listed."""


class CollectionCommands(NamedTuple):
    """A type of collection, and its commands."""

    length: bytes
    whole: tuple[bytes, ...]
    """The command that reads all members, without its key."""
    scan: bytes
    add: bytes
    width: int
    """The number of arguments for one member."""


HASH = CollectionCommands(b"HLEN", (b"HGETALL",), b"HSCAN", b"HSET", 2)
SET = CollectionCommands(b"SCARD", (b"SMEMBERS",), b"SSCAN", b"SADD", 1)
SORTED_SET = CollectionCommands(b"ZCARD", (b"ZRANGE", b"0", b"-1", b"WITHSCORES"), b"ZSCAN", b"ZADD", 2)
LIST = CollectionCommands(b"LLEN", (b"LRANGE", b"0", b"-1"), b"", b"RPUSH", 1)
KINDS = {"hash": HASH, "set": SET, "zset": SORTED_SET, "list": LIST}
"""The collection types by the reply to TYPE."""


@dataclass
class Value:
    """A string, or a collection if it has a `kind`."""

    data: bytes = b""
    headers: Mapping[str, str] = field(default_factory=dict)
    """What a string that was written by HTTP has besides its data."""
    kind: CollectionCommands | None = None
    items: Iterator[Item] = field(default_factory=lambda: iter(()))
    """Reads each member of one snapshot from the source, once. Raises ChangedError at the end if the key changed."""
    size_bytes: int = 0
    expires_s: float | None = None
    """On the monotonic clock of this process, so that the two sides need not agree on the time."""

    @property
    def type_name(self) -> str:
        """Its reply to TYPE."""
        return next((name for name, kind in KINDS.items() if kind is self.kind), "string")

    def ttl_ms(self) -> int | None:
        """Return what is left of the TTL: 0 if it has passed, and None without one."""
        return None if self.expires_s is None else max(0, int((self.expires_s - monotonic_s()) * 1000))


class ServerIdentity(NamedTuple):
    """Identifies a cluster or server, so that it is not copied onto itself."""

    name: str
    """An id that is the same at all addresses. Empty if the server reports none."""
    peers: frozenset[str] = frozenset()
    """Where its Redis ports were reached."""

    def is_same(self, other: ServerIdentity) -> bool:
        """Return whether both are known to be one cluster or server."""
        return self.name == other.name if self.name and other.name else bool(self.peers & other.peers)


class CopySource(Protocol):
    """The side that keys are read from. Threads share it. Its methods raise ClientError if it fails as a whole."""

    @property
    def database(self) -> int | None:
        """The one database that its URL names."""

    @property
    def is_zephyr(self) -> bool:
        """Whether it is one of our clusters."""

    def identity(self) -> ServerIdentity:
        """Return the identity of the cluster or server."""

    def keys(self, prefix: bytes, database: int | None = None) -> Iterator[list[ListedKey]]:
        """Yield pages of keys, by default of the database of its URL, or else of all. A key may appear twice."""

    def has(self, database: int, key: bytes) -> bool:
        """Return whether a key exists, of any type."""

    def read(self, database: int, key: bytes, *, has_changed: bool = False) -> Value | None:
        """Return a key's value, or None if it is gone. With `has_changed`, a paged read has failed: avoid paging."""

    def read_strings(self, database: int, keys: list[bytes], *, with_headers: bool) -> dict[bytes, Value]:
        """Return those keys that are short strings, as far as a pipeline can read them. Any other key needs `read`."""

    def present(self, database: int, keys: list[bytes]) -> set[bytes]:
        """Return keys that exist, as far as a pipeline can tell. Any other key needs `has`."""

    def command_calls(self) -> Mapping[str, int]:
        """Return how often the source has run each Redis command. Raises SkippedError if that is unknown."""


class CopyTarget(CopySource, Protocol):
    """The side that keys are written to. It is also a `CopySource`, because comparisons read it."""

    def check(self) -> None:
        """Fail if the target cannot be reached."""

    def write(self, database: int, key: bytes, value: Value, *, overwrite: bool) -> Written:
        """Store a value with its TTL, atomically."""

    def write_strings(self, database: int, values: Mapping[bytes, Value], *, overwrite: bool) -> dict[bytes, Written]:
        """Store strings without headers, as far as a pipeline can. Any key without a result needs `write`."""

    def rehearse(self, database: int, key: bytes, value: Value) -> None:
        """Raise what `write` would raise for this value, but write nothing."""

    def lacking_commands(self, names: Iterable[str]) -> set[str]:
        """Return those of these Redis commands that the target lacks. Raises SkippedError if that is unknown."""
