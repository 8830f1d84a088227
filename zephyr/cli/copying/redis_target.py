"""Writes keys to a Redis port, each one atomically.

A small collection is one transaction. A transaction cannot roll back, so a collection that replaces a value is tried
under a scratch key first. A large collection is built under a scratch key, which then takes the key's place. If the
copy is killed, the scratch key expires. In a migrating slot the two keys can be at different servers, so only the job
that moves one onto the other names both.

In an atomic database, the scratch key of a key with a hash tag is in the same group. A small collection goes through it
too, in one transaction, because WATCH would fail whenever another key of the group is written.
"""

import contextlib
import secrets
from binascii import crc_hqx
from collections.abc import Iterable, Iterator, Mapping
from functools import cache, partial
from itertools import chain, count

from zephyr.cli.copying.limits import Limits
from zephyr.cli.copying.link import RedisLink
from zephyr.cli.copying.redis_source import RedisSource
from zephyr.cli.copying.resp import Command
from zephyr.cli.copying.servers import Servers
from zephyr.cli.copying.values import SCRATCH_PREFIX, ChangedError, CollectionCommands, Item, Value, Written
from zephyr.config import SLOTS
from zephyr.errors import ZephyrError
from zephyr.protocol.keys import group_name, in_database, is_atomic, is_group
from zephyr.ring.slots import key_slot

PAGE_BYTES = 256 << 10
WORD_BYTES = 48
"""What a node counts for each argument. With it, a page fits in a transaction and has few members."""
SCRATCH_TTL_MS = 300_000
"""Renewed with each page."""
_CHANGED = "clients of the target kept changing it"


class RedisTarget(RedisSource):
    """Implements `CopyTarget` for the servers behind Redis URLs."""

    def __init__(self, servers: Servers) -> None:
        super().__init__(servers)
        self._limits = Limits(servers)

    def rehearse(self, database: int, key: bytes, value: Value) -> None:
        """Raise what `write` would raise."""
        self._limits.check(database, key, value)

    def lacking_commands(self, names: Iterable[str]) -> set[str]:
        """Return the commands that the target does not support."""
        return self._limits.lacking(names)

    def check(self) -> None:
        """Connect, and learn the slot map."""
        self._servers.primaries()

    def write_strings(self, database: int, values: Mapping[bytes, Value], *, overwrite: bool) -> dict[bytes, Written]:
        """Store strings with their TTLs."""
        commands = {
            key: _setting(key, value, overwrite=overwrite) for key, value in values.items() if self._may_have(key)
        }
        replies = self._servers.pipeline(database, {key: [command] for key, command in commands.items() if command})
        return {key: "copied" if reply else "kept" for key, [reply] in replies.items()}

    def write(self, database: int, key: bytes, value: Value, *, overwrite: bool) -> Written:
        """Store a value with its TTL."""
        run, kind = partial(self._servers.run, database, key), value.kind
        if kind is None:
            return run(partial(_write_string, key, value, overwrite=overwrite))
        exists = run(lambda link: link.ask([b"EXISTS", key])[0])
        if exists and not overwrite:
            return "kept"
        pages = _pages(value.items)
        first, second = next(pages), next(pages, None)
        has_groups = self.is_zephyr and is_atomic(database)
        group = group_name(key) if has_groups else b""
        if second is None and group:
            return run(partial(_write_into_group, key, value, first, overwrite=overwrite))
        if second is None and not exists:
            return run(partial(_write_small, key, value, first, overwrite=overwrite, is_tried=False))
        scratch, length = _atomic_scratch_key(key) if has_groups else _scratch_key(key), 0
        if second is None:
            run(partial(_try_page, scratch, _adding(kind, scratch, first)))
            return run(partial(_write_small, key, value, first, overwrite=overwrite, is_tried=True))
        try:
            for page in chain([first, second], pages):
                run(partial(_add_page, scratch, _adding(kind, scratch, page)))
                length += len(page)
            return run(partial(_publish, scratch, key, value, length, overwrite=overwrite))
        finally:
            with contextlib.suppress(ZephyrError):
                run(lambda link: link.ask([b"UNLINK", scratch]))


def _pages(items: Iterator[Item]) -> Iterator[list[Item]]:
    page: list[Item] = []
    page_bytes = 0
    for item in items:
        item_bytes = sum(map(len, item)) + WORD_BYTES * len(item)
        if page and page_bytes + item_bytes > PAGE_BYTES:
            yield page
            page, page_bytes = [], 0
        page.append(item)
        page_bytes += item_bytes
    yield page


def _adding(kind: CollectionCommands, key: bytes, page: list[Item]) -> Command:
    return [kind.add, key, *chain.from_iterable(page)]


def _scratch_key(key: bytes) -> bytes:
    """Return a new name in the key's slot."""
    return b"%b{%b}:%b" % (SCRATCH_PREFIX, _tags()[key_slot(key)], secrets.token_hex(8).encode())


def _atomic_scratch_key(key: bytes) -> bytes:
    """Return a new name in the key's group. For a key without a tag, the name has none either, but the key's slot."""
    name = SCRATCH_PREFIX + secrets.token_hex(8).encode()
    if group := group_name(key):
        return name + group
    return name + (_endings()[key_slot(key)] ^ crc_hqx(name, 0)).to_bytes(2, "big")


@cache
def _endings() -> dict[int, int]:
    """Return two bytes for each slot. After a name, they lead to the same slot once its CRC16 is added by XOR."""
    return {crc_hqx(ending.to_bytes(2, "big"), 0): ending for ending in range(1 << 16)}


@cache
def _tags() -> dict[int, bytes]:
    """Return a hash tag for each slot."""
    tags: dict[int, bytes] = {}
    numbers = count()
    while len(tags) < SLOTS:
        tag = b"%d" % next(numbers)
        tags.setdefault(key_slot(tag), tag)
    return tags


def _setting(key: bytes, value: Value, *, overwrite: bool) -> Command | None:
    """Return the command that stores a string, unless it has expired."""
    if (ttl_ms := value.ttl_ms()) == 0:
        return None
    return [b"SET", key, value.data, *([] if overwrite else [b"NX"]), *([b"PX", b"%d" % ttl_ms] if ttl_ms else [])]


def _write_string(key: bytes, value: Value, link: RedisLink, *, overwrite: bool) -> Written:
    command = _setting(key, value, overwrite=overwrite)
    return "gone" if command is None else "copied" if link.ask(command)[0] else "kept"


def _try_page(scratch: bytes, adding: Command, link: RedisLink) -> None:
    link.ask([b"UNWATCH"], [b"MULTI"], adding, [b"UNLINK", scratch], [b"EXEC"])


def _write_small(
    key: bytes, value: Value, page: list[Item], link: RedisLink, *, overwrite: bool, is_tried: bool
) -> Written:
    assert value.kind is not None
    if is_tried:
        link.ask([b"UNWATCH"])
    elif link.ask([b"UNWATCH"], [b"WATCH", key], [b"EXISTS", key])[-1]:
        if overwrite:
            raise ChangedError(_CHANGED)
        return "kept"
    if (ttl_ms := value.ttl_ms()) == 0:
        return "gone"
    expiry = [[b"PEXPIRE", key, b"%d" % ttl_ms]] if ttl_ms else []
    if link.ask([b"MULTI"], [b"UNLINK", key], _adding(value.kind, key, page), *expiry, [b"EXEC"])[-1] is None:
        raise ChangedError(_CHANGED)
    return "copied"


def _write_into_group(key: bytes, value: Value, page: list[Item], link: RedisLink, *, overwrite: bool) -> Written:
    assert value.kind is not None
    if (ttl_ms := value.ttl_ms()) == 0:
        return "gone"
    scratch = _atomic_scratch_key(key)
    expiry = [[b"PEXPIRE", scratch, b"%d" % ttl_ms]] if ttl_ms else []
    move = [b"RENAME" if overwrite else b"RENAMENX", scratch, key]
    block = [_adding(value.kind, scratch, page), *expiry, move, [b"UNLINK", scratch]]
    *_, is_moved, _ = link.ask([b"UNWATCH"], [b"MULTI"], *block, [b"EXEC"])[-1]
    return "copied" if is_moved else "kept"


def _add_page(scratch: bytes, adding: Command, link: RedisLink) -> None:
    link.ask([b"UNWATCH"], [b"MULTI"], adding, _renewal(scratch), [b"EXEC"])


def _renewal(scratch: bytes) -> Command:
    return [b"PEXPIRE", scratch, b"%d" % SCRATCH_TTL_MS]


def _publish(scratch: bytes, key: bytes, value: Value, length: int, link: RedisLink, *, overwrite: bool) -> Written:
    """Move the scratch key into place. A wrong length shows that it was evicted, or got a page of a list twice."""
    assert value.kind is not None
    if (ttl_ms := value.ttl_ms()) == 0:
        return "gone"
    if link.ask([value.kind.length, scratch])[0] != length:
        raise ChangedError("the target did not keep all of it; check its memory")
    if ttl_ms:  # Apart from the move, which must not run if this fails.
        link.ask([b"PEXPIRE", scratch, b"%d" % ttl_ms])
    lasting = [] if ttl_ms else [[b"PERSIST", scratch]]  # With the move, or a killed copy would leave it for ever.
    if link.is_zephyr and not is_group(in_database(link.database, key)):  # Up to 0.6.0, it has no RENAMENX.
        move = [b"COPY", scratch, key, *([b"REPLACE"] if overwrite else [])]
    else:
        move = [b"RENAME" if overwrite else b"RENAMENX", scratch, key]
    *_, is_moved, _, exists = link.ask(*lasting, move, _renewal(scratch), [b"EXISTS", key])
    if not is_moved and (overwrite or not exists):
        raise ChangedError("the target did not keep all of it; check its memory")
    return "copied" if is_moved else "kept"
