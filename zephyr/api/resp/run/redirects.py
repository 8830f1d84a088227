"""MOVED, on the port of `--redis-cluster-port`. It is how cluster clients learn that the slot map has changed.

`zephyr.api.resp.cluster.topology` says when a redirection is safe from loops. This module keeps the order of a key's
commands. The client repeats a redirected command elsewhere, so none that it sent behind that one may run here. A slot
therefore stays redirected until the connection has been idle and `STICKY_S` has passed, even if the map changes.

Transactions and commands on several slots are served here, unless that rule forbids it.
"""

from __future__ import annotations

from typing import Final, NoReturn

from zephyr.api.resp.cluster.slot_map import Shard, SlotMap
from zephyr.api.resp.cluster.topology import CUT_OFF, HOLD_S
from zephyr.api.resp.session import RedisSession
from zephyr.api.resp.spec import CommandSpec, Trait
from zephyr.api.resp.wire.packed_keys import PackedKeys
from zephyr.config import SLOTS
from zephyr.redis.replies import CommandError
from zephyr.ring.slots import key_slot
from zephyr.system.clock import monotonic_s

STICKY_S: Final = 0.25
"""Longer than a MOVED takes to reach its client, and the commands that cross it to arrive here."""

MOVED_WORDS_MAX: Final = 200_000
"""A longer command is served like one on several slots, because finding its slots would hold up the event loop."""

assert STICKY_S < HOLD_S, "a peer sends no client back while its slot is still redirected here"


class _Moved:
    """The slots whose MOVED a client may not have read yet."""

    def __init__(self, slot_map: SlotMap) -> None:
        self.slots = bytearray(SLOTS)
        self.map = slot_map
        self.until_s = 0.0
        self.burst = 0


class Redirects:
    """Decides which commands of one connection get a MOVED."""

    def __init__(self) -> None:
        self._moved: _Moved | None = None

    def check(self, session: RedisSession, spec: CommandSpec, command: list[bytes] | PackedKeys) -> None:
        """Raise `CommandError` if the client must send a command to another node."""
        topology, moved = session.api.topology, self._moved
        if moved is not None and moved.burst != session.burst and monotonic_s() > moved.until_s:
            moved = self._moved = None
        is_long = False
        if isinstance(command, list):
            is_long = len(command) > MOVED_WORDS_MAX and spec.keys[1] < 0
            slots = [key_slot(name) for name in spec.key_names(command[:4] if is_long and moved is None else command)]
        else:
            slots = command.slots()
        if topology is None or not slots or session.caller.token.role < spec.role:
            return
        slot = slots[0]
        if topology.is_cut_off and ("readonly" not in spec.flags or session.commands.settings.read_quorum != "1"):
            session.has_quit = True
            other = topology.way_out(slot, monotonic_s())
            raise CommandError(CUT_OFF if other is None else _moved_to(other, slot))
        shard = topology.map.by_slot[slot]
        if (
            shard is not topology.map.own
            and not is_long
            and _may_move(session, spec, slots)
            and topology.is_agreed(shard, monotonic_s())
        ):
            self._move(session, topology.map, slot)
        if moved is not None:
            for slot in slots:
                if moved.slots[slot]:
                    # A pipeline that outlasts the peer's hold could go in circles. Its client has to connect anew.
                    session.has_quit |= monotonic_s() > moved.until_s
                    _send(session, moved, slot)

    def _move(self, session: RedisSession, slot_map: SlotMap, slot: int) -> NoReturn:
        moved = self._moved = self._moved or _Moved(slot_map)
        moved.slots[slot], moved.map, moved.until_s = 1, slot_map, monotonic_s() + STICKY_S
        _send(session, moved, slot)


def _send(session: RedisSession, moved: _Moved, slot: int) -> NoReturn:
    moved.burst = session.burst
    raise CommandError(_moved_to(moved.map.by_slot[slot], slot))


def _moved_to(shard: Shard, slot: int) -> str:
    return f"MOVED {slot} {shard.host}:{shard.port}"  # As in Redis, an IPv6 host has no brackets.


def _may_move(session: RedisSession, spec: CommandSpec, slots: list[int]) -> bool:
    if session.transaction is not None or session.watch is not None or spec.has(Trait.BEGINS_WATCH):
        return False
    return slots.count(slots[0]) == len(slots) and monotonic_s() >= session.redirects_from_s
