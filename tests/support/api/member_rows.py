"""A node with a given member list, and stand-ins for the members that it asks."""

import asyncio
import contextlib
import json
import random
from collections.abc import AsyncIterator
from typing import Any

from msgspec.structs import replace

from tests.support.api.complete import complete
from tests.support.api.http_server import a_member, now, serving
from zephyr.config import Settings
from zephyr.documents.info import Info
from zephyr.documents.views import Views
from zephyr.node import Node
from zephyr.protocol.model import Member, MemberView
from zephyr.protocol.operations.cluster import PageText
from zephyr.protocol.operations.refusals import Refusal, bad_request
from zephyr.resources.ledger import MemoryLedger


def a_row(node_id: str, http: str, **values: Any) -> MemberView:
    row = MemberView(
        replace(a_member(), id=node_id, http=http), "alive", 0.0, 0, "registered", 1, 0.0,
        in_ring=True, routable=True, verdict="agree", reason="registered and serving",
    )  # fmt: skip
    return replace(row, **values)


def a_node(*rows: MemberView) -> Node:
    """A node n1 whose member list has these rows besides its own."""
    settings = Settings(id="n1", etcd=())
    node = Node(settings, a_member(), random.Random(1), now(), MemoryLedger(settings))
    mine = a_row("n1", "127.0.0.1:1")
    node._rings.view = replace(node.view, members=(mine, *rows), owners=tuple(row.member.id for row in (mine, *rows)))
    return node


class ScriptedMembers:
    """Stands for the peer links. Each member has pages by path: a document, its bytes, or a refusal."""

    def __init__(self, **pages: dict[str, Any]) -> None:
        self.pages = pages
        self.asked: list[tuple[str, str]] = []
        self.may_answer = asyncio.Event()
        self.may_answer.set()

    async def read(self, member: Member, path: str, _timeout_s: float) -> PageText | Refusal:
        self.asked.append((member.id, path))
        await self.may_answer.wait()
        page = self.pages.get(member.id, {}).get(path, bad_request("it has no such page"))
        if isinstance(page, Refusal):
            return page
        return PageText(page if isinstance(page, bytes) else json.dumps(page).encode())


def status_of(node_id: str, **info: Any) -> dict[str, Any]:
    """Return the pages of a member that has nothing to tell, except for these fields of `/info`."""
    return {"/debug/views": complete({"node": node_id}, Views), "/info": complete({"id": node_id, **info}, Info)}


@contextlib.asynccontextmanager
async def serving_among(members: ScriptedMembers, node: Node) -> AsyncIterator[Any]:
    """Serve a node that reads the pages of its peers from `members`."""
    async with serving(real_node=node) as served:
        served.api.pages.links.read = members.read
        yield served
