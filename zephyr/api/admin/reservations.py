"""Room for the state files, which each member reserves before an operator's full stop.

The node that got the order asks the others by two paths of their pages for peers. A release that cannot reserve has no
such pages, and says so.

    /stop/reserve/ID    reserve for the order that the member ID has got -> `DiskReservationResult`
    /stop/release/ID    that order is given up

A reservation ends when the file is saved into it, when all its orders are given up, or after `KEPT_S`.
"""

from __future__ import annotations

import asyncio
import contextlib
from typing import Any, Protocol

import msgspec

from zephyr.api.admin.gather import TEXT_CHARACTERS_MAX
from zephyr.api.admin.peer_pages import NO_SUCH_PAGE, PeerPages
from zephyr.node import Node
from zephyr.node.shutdown import ORDER_KEPT_S
from zephyr.protocol.model import Member, NodeId
from zephyr.protocol.operations import Refusal
from zephyr.store.state_size import StateSize
from zephyr.system.tasks import Tasks, spawn

RESERVE_MAX_S = 8.0
RELEASE_MAX_S = 1.0
"""Deadlines for a member's answers. A refusal comes before the default timeout of `zephyr stop`."""
ORDERS_MAX = 16
"""Limit of the orders for which a node keeps its room, and of the calls that wait for their turn."""
KEPT_S = 20.0
assert RESERVE_MAX_S + ORDER_KEPT_S < KEPT_S, "a reservation lasts until the stop begins"


class Disk(Protocol):
    """This node's state folder (`zephyr.runtime.state_disk`)."""

    async def reserve(self, size_bytes: int) -> tuple[str, str]:
        """Return the fields of an `DiskReservationResult`."""

    async def unreserve(self) -> None:
        """Give the room back."""

    def status(self) -> tuple[list[str], list[str]]:
        """Return what an operator must repair, and what else is worth knowing."""


class DiskReservationResult(msgspec.Struct, frozen=True):
    """The answer of a member. Both texts are empty if it has its room."""

    obstacle: str
    """Why it may lose data."""
    doubt: str = ""
    """Why it has no reservation, although nothing is known to be in the way."""


class DiskReservations:
    """Reserves this node's room, and has the other members reserve theirs."""

    def __init__(self, node: Node, disk: Disk, links: PeerPages) -> None:
        self._node = node
        self._links = links
        self._disk = disk
        self._orders: dict[NodeId, asyncio.TimerHandle] = {}
        """The members for whose orders the room is kept, and when that ends."""
        self._turn = asyncio.Lock()
        self._tasks: Tasks = set()

    async def close(self) -> None:
        """End all work. The disk gives its room back when it is closed."""
        for timer in self._orders.values():
            timer.cancel()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    # --- all members ----------------------------------------------------------------------------------

    def members(self) -> list[Member]:
        """Return the members that own data and run. Nobody waits for one that is away."""
        record = self._node.record
        return [
            row.member
            for row in self._node.view.members
            if row.in_ring or (record is not None and record.owner_place(row.member.id) is not None)
            if row.gossip == "alive" or (row.gossip == "suspect" and not row.is_restarting)
        ]

    async def reserve_at(self, members: list[Member]) -> dict[NodeId, DiskReservationResult]:
        """Have these members reserve their room."""
        outcomes = await asyncio.gather(*(self._ask(item, "reserve", RESERVE_MAX_S) for item in members))
        return {member.id: outcome for member, outcome in zip(members, outcomes, strict=True)}

    async def release_at(self, members: list[Member]) -> None:
        """Give up this node's order."""
        await asyncio.gather(*(self._ask(item, "release", RELEASE_MAX_S) for item in members))

    async def _ask(self, member: Member, verb: str, timeout_s: float) -> DiskReservationResult:
        own_id = self._node.settings.id
        try:
            if member.id == own_id:
                return DiskReservationResult(**await asyncio.wait_for(self.serve(verb, own_id), timeout_s))
            page = await self._links.read(member, f"/stop/{verb}/{own_id}", timeout_s)
        except TimeoutError:
            return DiskReservationResult(f"it did not answer within {timeout_s:g} s")
        if isinstance(page, Refusal):
            if page.detail(str) == NO_SUCH_PAGE:
                return DiskReservationResult("", "its release cannot reserve room")
            return DiskReservationResult(
                f"it did not answer: {page.detail(str) or 'no reason is known'}"[:TEXT_CHARACTERS_MAX]
            )
        with contextlib.suppress(ValueError, RecursionError):
            said = msgspec.json.decode(page.json, type=DiskReservationResult)
            return DiskReservationResult(said.obstacle[:TEXT_CHARACTERS_MAX], said.doubt[:TEXT_CHARACTERS_MAX])
        return DiskReservationResult("its answer cannot be read")

    # --- this node ------------------------------------------------------------------------------------

    async def serve(self, verb: str, by: NodeId) -> dict[str, Any]:
        """Return the page of a path above. The work goes on if the caller gives up, so it is never left half done."""
        if len(self._tasks) >= ORDERS_MAX or (verb == "reserve" and len(self._orders) >= ORDERS_MAX):
            return msgspec.structs.asdict(DiskReservationResult("too many stops are under way"))
        work = self._reserve(by) if verb == "reserve" else self._release(by)
        return msgspec.structs.asdict(await asyncio.shield(spawn(asyncio.get_running_loop(), work, self._tasks)))

    async def _reserve(self, by: NodeId) -> DiskReservationResult:
        async with self._turn:
            record = self._node.record
            size = StateSize(self._node.store, 0 if record is None else 2 * len(record.text))
            for _ in size.slices():
                await asyncio.sleep(0)
            outcome, loop = DiskReservationResult(*await self._disk.reserve(size.bytes_max)), asyncio.get_running_loop()
            self._forget(by)
            self._orders[by] = loop.call_later(KEPT_S, lambda: spawn(loop, self._release(by), self._tasks))
            return outcome

    async def _release(self, by: NodeId) -> DiskReservationResult:
        async with self._turn:
            self._forget(by)
            if not self._orders:
                await self._disk.unreserve()
            return DiskReservationResult("")

    def _forget(self, by: NodeId) -> None:
        if (timer := self._orders.pop(by, None)) is not None:
            timer.cancel()
