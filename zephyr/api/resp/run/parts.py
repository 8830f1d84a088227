"""Splits a long transaction into parts that run and reply one after another.

redis-py wraps each pipeline in MULTI, so bulk loads arrive as transactions. In one piece, such a transaction would need
several times its size in memory, and its client would time out before the first reply. All commands on a key are in the
same part, so they are still one atomic command block.
"""

from __future__ import annotations

from collections.abc import Generator
from typing import Final

from zephyr.api.resp.pace import ConnectionSlice
from zephyr.api.resp.queued import QueuedCommand
from zephyr.api.resp.spec import CommandKind

PART_COMMANDS_USUAL: Final = 512
PART_BYTES_USUAL: Final = 1 << 20
"""A part that has reached either size ends as soon as none of its keys is used again."""


async def split(commands: list[QueuedCommand], pace: ConnectionSlice) -> list[list[QueuedCommand]]:
    """Return the parts of a transaction in their order. There is at least one."""
    if len(commands) <= PART_COMMANDS_USUAL and part_bytes(commands) <= PART_BYTES_USUAL:
        return [commands]
    last_uses: dict[bytes, int] = {}
    for place, command in enumerate(commands):
        last_uses.update(dict.fromkeys(command.names(), place))
        if pace.is_over():
            await pace.turn()
    parts: list[list[QueuedCommand]] = [[]]
    reach = size_bytes = 0
    for place, command in enumerate(commands):
        if place > reach and (len(parts[-1]) >= PART_COMMANDS_USUAL or size_bytes >= PART_BYTES_USUAL):
            parts.append([])
            size_bytes = 0
        parts[-1].append(command)
        size_bytes += command.size_bytes
        reach = max([reach, *map(last_uses.__getitem__, command.names())])
        if pace.is_over():
            await pace.turn()
    return parts


def reused_names(part: list[QueuedCommand], narrow_max: int) -> Generator[None, None, tuple[set[bytes], int]]:
    """Return the keys that a part names twice, and how many shares it needs for those and for its narrow commands.

    A narrow command has at most `narrow_max` keys.
    """
    seen: set[bytes] = set()
    reused: set[bytes] = set()
    of_narrow: set[bytes] = set()
    has_script = any(command.spec.kind is CommandKind.SCRIPT for command in part)  # It may compute the name of its key.
    for command in part:
        names = command.names()
        for start in range(0, len(names), narrow_max):
            for name in names[start : start + narrow_max]:
                (reused if has_script or name in seen else seen).add(name)
            yield
        if len(names) <= narrow_max:
            of_narrow.update(names)
    return reused, len(reused) + len(of_narrow - reused)


def part_bytes(part: list[QueuedCommand]) -> int:
    """Return the memory of a part's commands."""
    return sum([command.size_bytes for command in part])
