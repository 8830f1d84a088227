"""Predicts which values and commands a Redis port would refuse, without writing to it."""

import threading
from collections.abc import Iterable, Mapping, Sequence
from functools import cached_property

from zephyr.cli.copying import versions
from zephyr.cli.copying.resp import STRING_BYTES_MAX, ErrorReply
from zephyr.cli.copying.servers import Servers
from zephyr.cli.copying.values import (
    KINDS,
    LIST,
    SCRATCH_PREFIX,
    SET,
    SORTED_SET,
    CollectionCommands,
    RefusedKeyError,
    SkippedError,
    Value,
)
from zephyr.client.errors import ClientError
from zephyr.config import KEY_BYTES_MAX, SHORT_KEY_BYTES_MAX, Settings
from zephyr.protocol.keys import GROUP_KEYS_MAX, group_name, is_atomic
from zephyr.redis.replies import ITEM_BYTES, packed_bytes

LIST_HEADER_BYTES = 5
SCORE_BYTES = 8
MEMBER_EXTRA_BYTES, MEMBER_EXTRA_SHARE = 15, 0.06
"""About the most that a member of a large collection takes beyond its own bytes. A sorted set holds each twice."""
GROUPED_EXTRA_BYTES = 16
"""About the most that a key takes in a group beyond its name and value."""
GROUPS_MAX = 100_000
"""Only so many groups are added up. One with many keys is nearly always among the first."""
LISTED_BUT_REFUSED = ("renamenx",)
"""Up to 0.6.0, our nodes list these commands only to explain their refusal, and without Redis's flag `fast`."""
SCRIPT_COMMANDS = ("eval", "evalsha", "eval_ro", "evalsha_ro", "script", "script|exists", "script|flush", "script|load")
"""Our nodes list these commands even while scripts are turned off."""


def is_valid_key(key: bytes, bytes_max: int = KEY_BYTES_MAX) -> bool:
    """Return whether our nodes can have this key, if `bytes_max` is the limit of their cluster version."""
    return 0 < len(key) <= bytes_max


def check_key(key: bytes, bytes_max: int = KEY_BYTES_MAX) -> None:
    """Refuse a key that our nodes cannot have."""
    if not is_valid_key(key, bytes_max):
        until = f" before cluster version {versions.LONG_KEYS}" if is_valid_key(key) else ""
        raise RefusedKeyError(f"the target takes keys of 1 to {bytes_max} bytes{until}")


def port_key_bytes_max(info: Mapping[str, str]) -> int:
    """Return the limit of keys from the INFO of one of our Redis ports. Releases before 0.8 do not state it."""
    stated = info.get("zephyr_key_max", "")
    if stated.isdecimal():
        return int(stated)
    return SHORT_KEY_BYTES_MAX if "zephyr_node" in info else KEY_BYTES_MAX  # INFO may be forbidden.


def check_value(what: str, size_bytes: int, bytes_max: int) -> None:
    """Refuse what does not fit into one value of our nodes."""
    if size_bytes > bytes_max:
        raise RefusedKeyError(f"{what} above the target's --value-max of {bytes_max:,} bytes")


def _counted_bytes(kind: CollectionCommands | None, item: Sequence[bytes]) -> int:
    """Return how much of a member counts against `--value-max`. A score does not, and neither does a field's name."""
    if kind is SORTED_SET or len(item) == 1:
        return len(item[-1])
    return sum(map(len, item)) - min(*map(len, item), KEY_BYTES_MAX)


class Limits:
    """Queries a target's limits and commands, and checks values against them."""

    def __init__(self, servers: Servers) -> None:
        self._servers = servers
        self._groups: dict[tuple[int, bytes], tuple[int, int]] = {}
        """The keys and bytes that each group would have so far."""
        self._groups_lock = threading.Lock()

    def check(self, database: int, key: bytes, value: Value) -> None:
        """Read all of a value, and raise what writing it would."""
        self._servers.run(database, key, lambda _link: None)
        if not self._servers.first.is_zephyr:
            longest_bytes = max((len(part) for item in value.items for part in item), default=len(value.data))
            if longest_bytes > self._value_bytes_max:
                raise RefusedKeyError(f"above the target's proto-max-bulk-len of {self._value_bytes_max:,} bytes")
            return
        check_key(key, port_key_bytes_max(self._servers.first.info))
        size_bytes = len(value.data)
        if value.kind is None:
            check_value("a string", size_bytes, self._value_bytes_max)
        elif value.kind in self._missing_kinds:
            raise SkippedError(f"the target has no type {value.type_name} before cluster version 3")
        else:
            size_bytes = self._check_members(value)
        if is_atomic(database) and (group := group_name(key)):
            self._add_to_group((database, group), len(key) + size_bytes + GROUPED_EXTRA_BYTES)

    def lacking(self, names: Iterable[str]) -> set[str]:
        """Return the commands, named like `get` or `client|list`, that the target lacks. Raises SkippedError."""
        return {name for name in names if not self._has_command(name)}

    def _add_to_group(self, group: tuple[int, bytes], added_bytes: int) -> None:
        bytes_max = self._value_bytes_max
        with self._groups_lock:
            keys, size_bytes = self._groups.get(group, (0, 0))
            if keys >= GROUP_KEYS_MAX or size_bytes + added_bytes > bytes_max:
                limits = f"{GROUP_KEYS_MAX:,} keys or {bytes_max:,} bytes"
                raise RefusedKeyError(f"the group of its hash tag would exceed {limits}; use a database from 0 to 15")
            if keys or len(self._groups) < GROUPS_MAX:
                self._groups[group] = keys + 1, size_bytes + added_bytes

    def _check_members(self, value: Value) -> int:
        """Return the size of the collection as one value."""
        whole_bytes, memory_bytes, count = ITEM_BYTES + LIST_HEADER_BYTES, 0.0, 0
        for item in value.items:
            parts = [bytes(SCORE_BYTES) + item[1]] if value.kind is SORTED_SET else item
            check_value("a member", _counted_bytes(value.kind, item), self._value_bytes_max)
            whole_bytes += sum(map(packed_bytes, parts))
            count += 1
            memory_bytes += sum(map(len, parts)) * (1 + MEMBER_EXTRA_SHARE) + MEMBER_EXTRA_BYTES
        if value.kind is LIST or SET in self._missing_kinds:  # Sets came together with large collections.
            if count > 1:  # A lone member fits whatever its headers take.
                check_value(f"a {value.type_name}", whole_bytes, self._value_bytes_max)
        elif memory_bytes * (2 if value.kind is SORTED_SET else 1) > self._collection_bytes_max:
            limit = f"{self._collection_bytes_max:,} bytes (--collection-max, or half of a node's store)"
            raise RefusedKeyError(f"a collection near or above the target's limit of {limit}")
        return whole_bytes

    def _has_command(self, name: str) -> bool:
        """Look a command up with COMMAND INFO. A server from before Redis 7 lists no subcommands."""
        command = name.partition("|")[0].encode()
        [reply] = self._servers.run_at(None, 0, lambda link: link.attempt([b"COMMAND", b"INFO", command]))
        if not isinstance(reply, list):
            raise SkippedError("the target refuses COMMAND INFO")
        if not reply or not reply[0] or (self._servers.first.is_zephyr and self._is_only_listed(name, reply[0][2])):
            return False
        subcommands = [described[0] for described in reply[0][9]] if len(reply[0]) > 9 else []
        return "|" not in name or not subcommands or name.encode() in subcommands

    def _is_only_listed(self, name: str, flags: list[str]) -> bool:
        if name in LISTED_BUT_REFUSED:
            return "fast" not in flags
        return name in SCRIPT_COMMANDS and self._are_scripts_off

    @cached_property
    def _are_scripts_off(self) -> bool:
        [reply] = self._servers.run_at(None, 0, lambda link: link.attempt([b"SCRIPT", b"EXISTS", b"0" * 40]))
        if isinstance(reply, ErrorReply) and reply.code == "NOPERM":
            self._servers.warn(
                "whether the target runs scripts was not checked: that needs a token with the role write"
            )
            return False
        return isinstance(reply, ErrorReply)

    @cached_property
    def _missing_kinds(self) -> set[CollectionCommands]:
        return {kind for kind in KINDS.values() if not self._has_kind(kind)}

    def _has_kind(self, kind: CollectionCommands) -> bool:
        try:
            self._servers.run(0, SCRATCH_PREFIX, lambda link: link.ask([kind.length, SCRATCH_PREFIX]))
        except (RefusedKeyError, ClientError) as error:
            if "unknown command" not in str(error) and versions.UPGRADE_ADVICE not in str(error):
                raise
            return False
        return True

    @cached_property
    def _value_bytes_max(self) -> int:
        return self._setting("proto-max-bulk-len", STRING_BYTES_MAX)

    @cached_property
    def _collection_bytes_max(self) -> int:
        return self._setting("zephyr-collection-max", Settings().collection_max)

    def _setting(self, name: str, default: int) -> int:
        [reply] = self._servers.run_at(None, 0, lambda link: link.attempt([b"CONFIG", b"GET", name.encode()]))
        if isinstance(reply, list) and len(reply) == 2 and reply[1].isdigit():
            return int(reply[1])
        self._servers.warn(f"the target does not report its {name.removeprefix('zephyr-')}; assuming {default:,} bytes")
        return default
