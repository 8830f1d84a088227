"""Reading keys from a Redis port, with commands that change nothing.

A collection is read as a consistent snapshot. A short one takes one command. A long one is read in pages, which spares
the server, and WATCH tells whether it has changed meanwhile. If it has, or WATCH is not allowed, the long collection is
read with one command too.
"""

import re
from collections import Counter
from collections.abc import Iterator
from functools import partial
from typing import Any

from zephyr.cli.copying.limits import is_valid_key, port_key_bytes_max
from zephyr.cli.copying.link import Address, RedisLink, info_fields
from zephyr.cli.copying.resp import Command, ErrorReply
from zephyr.cli.copying.servers import Servers
from zephyr.cli.copying.values import (
    KINDS,
    LIST,
    SORTED_SET,
    ChangedError,
    CollectionCommands,
    DatabaseSkippedError,
    Item,
    ListedKey,
    RefusedKeyError,
    SkippedError,
    Value,
)
from zephyr.client.errors import ClientError
from zephyr.protocol.keys import DATABASES, ORDINARY_DATABASES
from zephyr.ring.slots import key_slot
from zephyr.system.clock import monotonic_s

PAGE_KEYS = 1000
PAGE_MEMBERS = 1000
PAGE_LIST_ITEMS = 10_000
"""Larger than `PAGE_MEMBERS`, because Redis walks a list to the start of each page."""
AT_ONCE_MEMBERS_MAX = 1_000_000
"""The largest collection that is read with one command, which blocks Redis for about a second at this size."""
DATABASES_PROBED_MAX = 1024
"""How many databases are looked for, one by one, at a server that refuses INFO."""
SHORT_STRING_BYTES_MAX = 32 << 10
"""Longer strings are read one by one, so that a pipeline holds at most a few MiB."""
NO_EXPIRY = -1
_CHANGED = "it kept changing while it was read"


class RedisSource:
    """Implements `CopySource` for the servers behind Redis URLs."""

    def __init__(self, servers: Servers) -> None:
        self._servers = servers
        self.database = servers.database
        self.identity = servers.identity

    @property
    def is_zephyr(self) -> bool:
        """Whether the server is one of our nodes."""
        return self._servers.first.is_zephyr

    def command_calls(self) -> Counter[str]:
        """Return how often its primaries have run each command, since their start or CONFIG RESETSTAT."""
        calls: Counter[str] = Counter()
        if self._servers.first.is_replica and self._servers.first.info.get("cluster_enabled") != "1":
            raise SkippedError("the source is a replica, which has not seen the commands that its master got")
        for address in self._servers.primaries():
            [text] = self._servers.run_at(address, 0, lambda link: link.attempt([b"INFO", b"commandstats"]))
            for name, figures in info_fields(text).items() if isinstance(text, bytes) else ():
                if name.startswith("cmdstat_") and (count := re.match(r"calls=([1-9]\d{0,19})", figures)):
                    calls[name.removeprefix("cmdstat_").lower()] += int(count[1])
        if not calls and not self.is_zephyr:  # At least the commands of this program would be there.
            raise SkippedError("the source does not answer INFO commandstats; its user needs +info")
        del calls["client|no-touch"]  # `RedisLink` has just sent it.
        return calls

    def keys(self, prefix: bytes, database: int | None = None) -> Iterator[list[ListedKey]]:
        """Yield pages of keys, from each primary."""
        only = self.database if database is None else database
        servers, pattern = self._servers, re.sub(rb"[*?[\]\\]", rb"\\\g<0>", prefix) + b"*"
        primaries = servers.primaries()
        held = {
            address: servers.run_at(address, 0, partial(_key_counts, may_probe=only is None)) for address in primaries
        }
        for number in sorted(set().union(*held.values())) if only is None else [only]:
            seen, total = 0, sum(counts.get(number, 0) for counts in held.values())
            for names in self._names(primaries, number, pattern):
                yield [ListedKey(number, name, at / max(at, total)) for at, name in enumerate(names, seen + 1)]
                seen += len(names)
        if servers.primaries() != primaries:
            raise ClientError("slots of the source moved during the copy, so keys may have been missed")
        for address in primaries:
            servers.run_at(address, 0, RedisLink.check_current)

    def _names(
        self, primaries: dict[Address | None, list[int]], database: int, pattern: bytes
    ) -> Iterator[list[bytes]]:
        """Yield pages of keys. A migrating slot is scanned at its owner before its importer, so no key is missed."""
        imports = self._servers.imports()
        for address, own_slots in primaries.items():
            later = set().union(*imports.values()).difference(own_slots)
            for names in self._scan(address, database, pattern):
                yield [name for name in names if key_slot(name) not in later] if later else names
        for importer, slots in self._servers.imports().items():
            imports.setdefault(importer, set()).update(slots)
        for importer, slots in imports.items():
            for names in self._scan(importer, database, pattern):
                yield [name for name in names if key_slot(name) in slots]

    def _scan(self, address: Address | None, database: int, pattern: bytes) -> Iterator[list[bytes]]:
        cursor, scope = b"0", ""

        def page(link: RedisLink) -> list[bytes]:
            nonlocal cursor, scope
            if link.is_replica:
                link.check_current()
            start = cursor if link.cursor_scope == scope else b"0"
            [(cursor, names)] = link.ask([b"SCAN", start, b"MATCH", pattern, b"COUNT", b"%d" % PAGE_KEYS])
            scope = link.cursor_scope
            return list(names)

        yield self._servers.run_at(address, database, page)
        while cursor != b"0":
            yield self._servers.run_at(address, database, page)

    def has(self, database: int, key: bytes) -> bool:
        """Return whether a key exists."""
        return self._may_have(key) and bool(
            self._servers.run(database, key, lambda link: link.ask([b"EXISTS", key])[0])
        )

    def holds_collection(self, database: int, key: bytes) -> bool:
        """Return whether a key exists, and is not a string."""
        return self._servers.run(database, key, lambda link: link.ask([b"TYPE", key])[0]) not in ("none", "string")

    def read(self, database: int, key: bytes, *, has_changed: bool = False) -> Value | None:
        """Return a key's value. The members of a collection are read as they are needed."""
        if not self._may_have(key):
            return None
        reader = _KeyReader(self._servers, database, key, has_changed=has_changed)
        [type_name] = reader.ask([b"TYPE", key])
        if type_name == "none":
            return None
        if type_name != "string" and type_name not in KINDS:
            raise SkippedError(f"the type {type_name} is not supported")
        value = reader.value
        if type_name == "string":
            [data] = reader.ask([b"GET", key])
            if data is None:
                return None
            value.data, value.size_bytes = data, len(data)
        else:
            value.kind = KINDS[type_name]
            value.items = reader.items(value.kind)
        return value

    def read_strings(self, database: int, keys: list[bytes], *, with_headers: bool) -> dict[bytes, Value]:  # noqa: ARG002
        """Return the short strings among these keys. Asking for the types first spares the server error replies."""
        ask = partial(self._servers.pipeline, database)
        types = ask({key: [[b"TYPE", key]] for key in keys if self._may_have(key)})
        lengths = ask({key: [[b"STRLEN", key]] for key, [name] in types.items() if name == "string"})
        short, asked_s = [key for key, [length] in lengths.items() if length <= SHORT_STRING_BYTES_MAX], monotonic_s()
        return {
            key: Value(data, size_bytes=len(data), expires_s=None if ttl_ms == NO_EXPIRY else asked_s + ttl_ms / 1000)
            for key, [data, ttl_ms] in ask({key: [[b"GET", key], [b"PTTL", key]] for key in short}).items()
            if data is not None
        }

    def present(self, database: int, keys: list[bytes]) -> set[bytes]:
        """Return those of these keys that exist."""
        found = self._servers.pipeline(database, {key: [[b"EXISTS", key]] for key in keys if self._may_have(key)})
        return {key for key, [count] in found.items() if count}

    def _may_have(self, key: bytes) -> bool:
        return not self.is_zephyr or is_valid_key(key, port_key_bytes_max(self._servers.first.info))


def _key_counts(link: RedisLink, *, may_probe: bool) -> dict[int, int]:
    """Return the number of keys in each database that may have any. Our nodes count only their own replicas."""
    link.read_info()
    if not link.has_info:
        return _probed_key_counts(link) if may_probe else {}
    found = ((re.fullmatch(r"db(\d+)", name), re.match(r"keys=(\d+)", text)) for name, text in link.info.items())
    counts = {int(database[1]): int(count[1]) for database, count in found if database and count}
    return dict.fromkeys(range(_our_databases(link) if link.is_zephyr else 1), 0) | counts


def _our_databases(link: RedisLink) -> int:
    """Return how many databases one of our nodes has. It has the atomic ones from cluster version 9 on."""
    [reply] = link.attempt([b"CONFIG", b"GET", b"databases"])
    return DATABASES if reply == [b"databases", b"%d" % DATABASES] else ORDINARY_DATABASES


def _probed_key_counts(link: RedisLink) -> dict[int, int]:
    """Select one database after the other, until there is none."""
    counts: dict[int, int] = {}
    reason = f"it has more than {DATABASES_PROBED_MAX}"
    for database in range(DATABASES_PROBED_MAX + 1):
        try:
            link.select(database)
        except DatabaseSkippedError:
            return counts
        except ClientError:
            reason = "it refuses SELECT too"
            break
        [count] = link.attempt([b"DBSIZE"])
        if count or not database:
            counts[database] = count if isinstance(count, int) else 0
    raise ClientError(f"{link.url} refuses INFO, which lists its databases, and {reason}; name one, as in {link.url}/0")


class _KeyReader:
    """Reads one key's value and TTL, and detects changes between the pages of a collection."""

    def __init__(self, servers: Servers, database: int, key: bytes, *, has_changed: bool) -> None:
        self.value = Value()
        self._run = partial(servers.run, database, key)
        self._key = key
        self._warn = servers.warn
        self._has_changed = has_changed
        self._link: RedisLink | None = None

    def ask(self, *commands: Command) -> list[Any]:
        """Return replies, and note the TTL. The earliest expiry counts, because the key may be replaced at any time."""

        def job(link: RedisLink) -> list[Any]:
            self._link, asked_s = link, monotonic_s()
            *replies, ttl_ms = link.ask(*commands, [b"PTTL", self._key])
            if ttl_ms != NO_EXPIRY:
                expires_s = asked_s + max(0, ttl_ms) / 1000  # It is -2 for a key that has just gone.
                self.value.expires_s = min(expires_s, self.value.expires_s or expires_s)
            return replies

        return self._run(job)

    def items(self, kind: CollectionCommands) -> Iterator[Item]:
        """Yield each member once."""
        for elements in self._pages(kind):
            self.value.size_bytes += sum(map(len, elements))
            if kind.width == 1:
                yield from zip(elements)
            elif kind is SORTED_SET:
                yield from zip(elements[1::2], elements[::2], strict=True)
            else:
                self._check_field_expiry(elements[::2])
                yield from zip(elements[::2], elements[1::2], strict=True)

    def _pages(self, kind: CollectionCommands) -> Iterator[list[bytes]]:
        [length] = self.ask([kind.length, self._key])
        is_short = length <= (PAGE_LIST_ITEMS if kind is LIST else PAGE_MEMBERS)
        watching, refusal = (None, "") if is_short else self._run(self._watch)
        if is_short or (length <= AT_ONCE_MEMBERS_MAX and (self._has_changed or watching is None)):
            try:
                [elements] = self.ask([kind.whole[0], self._key, *kind.whole[1:]])
            except RefusedKeyError:  # A few large members can exceed the limit of a reply.
                watching, refusal = self._run(self._watch)
            else:
                if not elements:
                    raise ChangedError(_CHANGED)
                page_elements = PAGE_MEMBERS * kind.width
                yield from (elements[at : at + page_elements] for at in range(0, len(elements), page_elements))
                return
        if watching is None:
            raise ChangedError(f"a collection of this size needs WATCH, MULTI and EXEC at the source: {refusal}")
        yield from self._watched_pages(kind, watching)

    def _watch(self, link: RedisLink) -> tuple[RedisLink | None, str]:
        """Return the link that now watches only this key, or else the server's refusal."""
        replies = link.attempt([b"MULTI"], [b"EXEC"], [b"WATCH", self._key])
        refusals = [reply.text for reply in replies if isinstance(reply, ErrorReply)]
        return (None, refusals[0]) if refusals else (link, "")

    def _watched_pages(self, kind: CollectionCommands, watching: RedisLink) -> Iterator[list[bytes]]:
        [length] = self.ask([kind.length, self._key])
        count = 0
        for elements in self._list_pages(length) if kind is LIST else self._scanned_pages(kind):
            count += len(elements) // kind.width
            if self._link is not watching or count > length:  # A watch ends with its connection.
                raise ChangedError(_CHANGED)
            yield elements
        *_, is_unchanged = self.ask([b"MULTI"], [b"EXEC"])
        if is_unchanged is None or self._link is not watching or not 0 < count == length:
            raise ChangedError(_CHANGED)

    def _scanned_pages(self, kind: CollectionCommands) -> Iterator[list[bytes]]:
        seen: set[bytes] = set()
        cursor = None
        while cursor != b"0":
            [(cursor, elements)] = self.ask([kind.scan, self._key, cursor or b"0", b"COUNT", b"%d" % PAGE_MEMBERS])
            fresh = []
            for at in range(0, len(elements), kind.width):
                if elements[at] not in seen:
                    seen.add(elements[at])
                    fresh += elements[at : at + kind.width]
            yield fresh

    def _list_pages(self, length: int) -> Iterator[list[bytes]]:
        for start in range(0, length, PAGE_LIST_ITEMS):
            yield self.ask([b"LRANGE", self._key, b"%d" % start, b"%d" % (start + PAGE_LIST_ITEMS - 1)])[0]

    def _check_field_expiry(self, fields: list[bytes]) -> None:
        """From Redis 7.4 and Valkey 9 on, a field can have its own TTL. A copy would keep it for ever."""
        assert self._link is not None
        least = ("valkey", 9, 0) if "valkey_version" in self._link.info else ("redis", 7, 4)
        if fields and self._link.is_at_least(*least):
            ttls = self._run(partial(self._field_ttls, fields))
            if any(ttl >= 0 for ttl in ttls):
                raise SkippedError("hashes whose fields expire are not supported")

    def _field_ttls(self, fields: list[bytes], link: RedisLink) -> list[int]:
        """Return the TTLs of hash fields. Dragonfly reports a version with HPTTL, but has only HTTL, or neither."""
        for command in (b"HPTTL", b"HTTL"):
            if command not in link.unknown_commands:
                try:
                    return list(link.ask([command, self._key, b"FIELDS", b"%d" % len(fields), *fields])[0])
                except RefusedKeyError as error:
                    if "unknown command" not in str(error).lower():
                        raise
                    link.unknown_commands.add(command)
        self._warn(f"{link.url} does not report the TTLs of single fields; if its hashes have any, they are lost")
        return []
