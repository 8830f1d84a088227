"""Reserves disk space for each member's state file before a full stop.

The node that received the stop command calls the other members at two paths of `PeerPages`:

    /stop/reserve/ID    reserve for the stop command that member ID received -> `DiskReservationResult`
    /stop/release/ID    that command is abandoned

A reservation ends when the file is saved into it, when all its stop commands are abandoned, or after `KEPT_S`.
"""

import asyncio
import contextlib
from collections.abc import Callable
from typing import Any, Protocol

import msgspec

from zephyr.api.admin.peer_pages import PeerPages
from zephyr.documents.peers import TEXT_CHARACTERS_MAX
from zephyr.node.shutdown import ORDER_KEPT_S
from zephyr.node.view import NodeView
from zephyr.protocol.model import Member, NodeId
from zephyr.protocol.operations.refusals import Refusal
from zephyr.system.tasks import Tasks, spawn

RESERVE_MAX_S = 8.0
RELEASE_MAX_S = 1.0
"""Deadlines for a member's replies. A refusal comes before the default timeout of `zephyr stop`."""
STOP_COMMANDS_MAX = 16
"""Limit of the stop commands for which a node holds a reservation, and of the calls that wait for the lock."""
KEPT_S = 20.0
assert RESERVE_MAX_S + ORDER_KEPT_S < KEPT_S, "a reservation lasts until the stop begins"


class Disk(Protocol):
    """This node's state folder (`zephyr.runtime.state_disk`)."""

    async def reserve(self, size_bytes: int) -> tuple[str, str]:
        """Reserve space, and return the fields of a `DiskReservationResult`."""

    async def unreserve(self) -> None:
        """Free the reserved space."""

    def status(self) -> tuple[list[str], list[str]]:
        """Return what an operator must repair, and what else is worth knowing."""


class DiskReservationResult(msgspec.Struct, frozen=True):
    """A member's reply to a reservation request. Both texts are empty if the space is reserved."""

    obstacle: str
    """Why the member may lose data."""
    warning: str = msgspec.field(default="", name="doubt")
    """A warning: why the member has no reservation, although no obstacle is known."""


class DiskReservations:
    """Holds this node's disk reservation, and asks the other members to make or release theirs."""

    def __init__(self, node: Callable[[], NodeView], disk: Disk, links: PeerPages) -> None:
        self._node = node
        self._links = links
        self._disk = disk
        self._expiry_timers: dict[NodeId, asyncio.TimerHandle] = {}
        """The members whose stop commands hold the reservation, each with its expiry timer."""
        self._lock = asyncio.Lock()
        self._tasks: Tasks = set()

    async def close(self) -> None:
        """Cancel all work. `Disk` frees the reserved space itself when it is closed."""
        for timer in self._expiry_timers.values():
            timer.cancel()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    # --- all members ----------------------------------------------------------------------------------

    def members(self) -> list[Member]:
        """Return the running members that own data. Unavailable members are not waited for."""
        record = self._node().record
        return [
            row.member
            for row in self._node().view.members
            if row.in_ring or (record is not None and record.owner_place(row.member.id) is not None)
            if row.gossip == "alive" or (row.gossip == "suspect" and not row.is_restarting)
        ]

    async def reserve_at(self, members: list[Member]) -> dict[NodeId, DiskReservationResult]:
        """Have these members reserve disk space."""
        outcomes = await asyncio.gather(*(self._ask(item, "reserve", RESERVE_MAX_S) for item in members))
        return {member.id: outcome for member, outcome in zip(members, outcomes, strict=True)}

    async def release_at(self, members: list[Member]) -> None:
        """Release the reservations that these members hold for this node's stop command."""
        await asyncio.gather(*(self._ask(item, "release", RELEASE_MAX_S) for item in members))

    async def _ask(self, member: Member, verb: str, timeout_s: float) -> DiskReservationResult:
        own_id = self._node().settings.id
        try:
            if member.id == own_id:
                own = await asyncio.wait_for(self.serve(verb, own_id), timeout_s)
                return msgspec.convert(own, DiskReservationResult)
            page = await self._links.read(member, f"/stop/{verb}/{own_id}", timeout_s)
        except TimeoutError:
            return DiskReservationResult(f"it did not reply within {timeout_s:g} s")
        if isinstance(page, Refusal):
            return DiskReservationResult(
                f"it did not reply: {page.detail(str) or 'reason unknown'}"[:TEXT_CHARACTERS_MAX]
            )
        with contextlib.suppress(ValueError, RecursionError):
            result = msgspec.json.decode(page.json, type=DiskReservationResult)
            return DiskReservationResult(result.obstacle[:TEXT_CHARACTERS_MAX], result.warning[:TEXT_CHARACTERS_MAX])
        return DiskReservationResult("its reply cannot be parsed")

    # --- this node ------------------------------------------------------------------------------------

    async def serve(self, verb: str, by: NodeId) -> dict[str, Any]:
        """Handle `reserve` or `release`. The work goes on if the caller gives up, so it is never left half done."""
        if len(self._tasks) >= STOP_COMMANDS_MAX or (
            verb == "reserve" and len(self._expiry_timers) >= STOP_COMMANDS_MAX
        ):
            return dict(msgspec.to_builtins(DiskReservationResult("too many stops are under way")))
        work = self._reserve(by) if verb == "reserve" else self._release(by)
        return dict(msgspec.to_builtins(await asyncio.shield(spawn(asyncio.get_running_loop(), work, self._tasks))))

    async def _reserve(self, by: NodeId) -> DiskReservationResult:
        async with self._lock:
            size = self._node().state_size()
            for _ in size.slices():
                await asyncio.sleep(0)
            outcome, loop = DiskReservationResult(*await self._disk.reserve(size.bytes_max)), asyncio.get_running_loop()
            self._forget(by)
            self._expiry_timers[by] = loop.call_later(KEPT_S, lambda: spawn(loop, self._release(by), self._tasks))
            return outcome

    async def _release(self, by: NodeId) -> DiskReservationResult:
        async with self._lock:
            self._forget(by)
            if not self._expiry_timers:
                await self._disk.unreserve()
            return DiskReservationResult("")

    def _forget(self, by: NodeId) -> None:
        if (timer := self._expiry_timers.pop(by, None)) is not None:
            timer.cancel()
