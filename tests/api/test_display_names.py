"""Members with the id of a container are shown by its name, which comes from a DNS server on loopback here."""

import asyncio
import json
from types import SimpleNamespace

import pytest

from tests.support.api.complete import complete
from tests.support.api.http_server import a_lonely_node, serving
from tests.support.api.member_rows import ScriptedMembers
from tests.support.name_server import name_server
from tests.support.waiting import until
from zephyr.api.admin.gather import StatusCollector
from zephyr.api.admin.names import ROUND_LOOKUPS_MAX, DisplayNames
from zephyr.config import format_address
from zephyr.documents.views import Views
from zephyr.protocol.model import Member, MemberView
from zephyr.system.clock import monotonic_s
from zephyr.system.dns import Resolver

ONE, TWO, ADDRESS = "0bcd65104ab6", "77aa00c0ffee", "192.0.2.1"


def row(node_id=ONE, address=ADDRESS, gossip="alive", etcd="registered", epoch=1):
    member = Member(node_id, "", "", format_address(address, 7947), epoch)
    return MemberView(member, gossip, 0.0, 0, etcd, 1, 0.0, True, True, "agree", "")


@pytest.fixture
async def server():
    async with name_server() as server:
        server.set_host_names(ADDRESS, "deploy-node-1.deploy_default")
        yield server


async def shown(server, *rows, names=None, now_s=0.0):
    names = names or DisplayNames()
    await names.refresh(rows, Resolver(server.make_resolver), now_s)
    return list(names.of(rows).values())


@pytest.mark.parametrize("address", [ADDRESS, "2001:db8::1"])
@pytest.mark.parametrize(
    ("hosts", "name"),
    [
        (["deploy_node_1.deploy_default"], "deploy_node_1"),
        (["deploy-node-10.deploy_default"], "deploy-node-10"),
        ([f"{TWO}_deploy-node-1.deploy_default"], "deploy-node-1"),
        ([ONE, "cache"], "cache"),
        (["a" * 63 + ".b"], "a" * 63),
        *(([host], ONE) for host in ("<img src=x>.net", "a\x1b[2J", "a\n", "a`b`", "\u202ea", "1.2.0.192.isp", ".")),
        ([], ONE),
    ],
)
async def test_the_name_is_the_first_readable_label(server, address, hosts, name):
    server.set_host_names(address, *hosts)
    assert await shown(server, row(address=address)) == [name]


async def test_chosen_ids_pods_and_members_without_a_container_address_ask_nobody(server):
    rows = row("n1"), row("zephyr-0"), row("cache-7d4b9c8f6d-x2x9z"), row(ONE, "127.0.0.1"), row(TWO, "host.test")
    assert await shown(server, *rows) == [item.member.id for item in rows]
    assert server.queries == []


async def test_a_dead_member_keeps_its_name_when_another_container_gets_its_address(server):
    names, dead = DisplayNames(), row(gossip="dead", etcd="absent")
    await shown(server, row(), names=names)
    server.set_host_names(ADDRESS, "deploy-node-6.deploy_default")
    assert await shown(server, dead, row(TWO), names=names, now_s=999) == ["deploy-node-1", "deploy-node-6"]
    assert await shown(server, dead) == [ONE]
    assert await shown(server, row(epoch=2), names=names) == ["deploy-node-6"]
    assert list(names._containers) == [ONE]


@pytest.mark.smoke
async def test_a_member_that_was_always_cut_off_has_a_name(server):
    assert await shown(server, row(gossip="unknown")) == ["deploy-node-1"]


async def test_no_two_members_have_the_same_name(server):
    assert await shown(server, row(), row(TWO, epoch=2)) == [f"deploy-node-1 ({ONE})", "deploy-node-1"]
    assert await shown(server, row(), row("deploy-node-1")) == [f"deploy-node-1 ({ONE})", "deploy-node-1"]
    assert await shown(server, row(f"{ONE}-1"), row(f"{ONE}-2")) == ["deploy-node-1/1", "deploy-node-1/2"]


@pytest.mark.parametrize(("told", "name"), [("web", "web"), (f"web ({ONE})", "web"), ("", ONE), ("<b>", ONE)])
async def test_a_peer_names_a_member_that_failed_before_this_node_started(server, told, name):
    views = complete({"node": "n2", "members": [{"id": ONE, "name": told}, {"id": "n2", "name": "other"}]}, Views)
    collector = StatusCollector("n1", ScriptedMembers(n2={"/debug/views": views}))
    rows = row(gossip="dead", etcd="absent"), row("n2")
    await shown(server, *rows, names=collector.names)
    await collector._entry(rows[1], dict, monotonic_s())
    await collector.close()
    assert collector.names.of(rows) == {ONE: name, "n2": "n2"}


async def test_lookups_are_bounded_and_a_failed_one_is_repeated_ever_more_rarely(server):
    await shown(server, *(row(f"{number:012x}", f"198.51.100.{number}") for number in range(100)))
    assert len(set(server.queries)) == ROUND_LOOKUPS_MAX
    names, unknown, asked_s = DisplayNames(), row(address="192.0.2.9"), []
    for now_s in range(20):
        server.queries.clear()
        await shown(server, unknown, names=names, now_s=now_s)
        asked_s += [now_s] * bool(server.queries)
    assert asked_s == [0, 1, 3, 7, 15]


async def test_pages_and_the_stop_do_not_wait_for_a_lookup():
    asked = []

    async def never(address):
        asked.append(address)
        await asyncio.Event().wait()

    async with serving(real_node=a_lonely_node()) as served:
        node = SimpleNamespace(view=SimpleNamespace(members=[row()]))
        task = asyncio.create_task(served.api.pages.collector.names.run(node, SimpleNamespace(host_names=never)))
        await until(lambda: asked)
        assert (await (await served.connect()).ask("GET", "/debug/cluster")).status == 200
        task.cancel()
        await asyncio.wait([task])


async def test_the_documents_have_the_name_beside_the_id(monkeypatch):
    async with serving(real_node=a_lonely_node()) as served:
        monkeypatch.setattr(served.api.pages.collector.names, "of", lambda _rows: {"n1": "web"})
        [entry] = json.loads((await (await served.connect()).ask("GET", "/debug/cluster")).body)["nodes"]
    assert [(item["id"], item["name"]) for item in (entry["info"], *entry["views"]["members"])] == [("n1", "web")] * 2


async def test_an_admin_request_may_give_a_member_by_its_name(monkeypatch):
    async with serving(real_node=a_lonely_node()) as served:
        monkeypatch.setattr(served.api.pages.collector.names, "of", lambda _rows: {"n1": "web/1"})
        client = await served.connect()
        for method, route in (("DELETE", "/cluster/drain/"), ("GET", "/debug/cluster/certificate/")):
            by_id, by_name = [await client.ask(method, route + member) for member in ("n1", "web%2F1")]
            assert "n1" in json.loads(by_name.body)["detail"]
            assert by_name.body == by_id.body
