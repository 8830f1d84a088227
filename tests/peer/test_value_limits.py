"""Peers whose `--value-max` differs, of this release and of those that read only frames for their own limit."""

import pytest
from msgspec.structs import replace

from zephyr.protocol.limits import frame_bytes_max
from zephyr.protocol.operations import (
    Batch,
    Fetch,
    FetchPage,
    ForwardUpdate,
    ForwardUpdates,
    Pull,
    PullPage,
    RepairRecord,
    RestoreCopies,
    UpdateOutcome,
    UpdateOutcomes,
    call_of,
)
from zephyr.protocol.peer import Operation, Status
from zephyr.store.record import pack_record

VERSION = bytes(range(16))
LARGE = pack_record(VERSION, bytes(700_000))
EXPIRED = pack_record(VERSION, b"", expires_unix_ms=1)
UPDATE = ForwardUpdate(b"k", "commands", (), b"", b"", None, 0, None, 1000)


async def old_node(world, node_id):
    node = await world.node(node_id)
    node.transport.frame_bytes_max = frame_bytes_max(1000)
    return node


async def answer_to_an_old_node(world, request, reply):
    old, new = await old_node(world, "n1"), await world.node("n2")
    new.transport.host = replace(new.transport.host, serve=lambda *_: (Status.OK, reply.encode()))
    await old.join(new)
    operation, arguments = call_of(request)
    status, payload = await old.call("n2", operation, *arguments)
    assert status == Status.OK
    return type(reply).decode(payload)


async def test_nodes_exchange_a_record_beyond_their_own_limits_and_queues(world):
    n1, n2 = await world.node("n1", value_max=1000), await world.node("n2", value_max=1000)
    record = bytes(n1.transport.pending_bytes_max + 1)
    await n1.join(n2)
    assert (await n1.call("n2", Operation.WRITE, b"k", record))[0] == Status.OK
    assert await n1.call("n2", Operation.READ, b"k") == (Status.OK, (record,))


@pytest.mark.parametrize(
    "message",
    [
        lambda record: RepairRecord(b"k", record),
        lambda record: Batch((call_of(RepairRecord(b"k", record)),)),
        lambda record: RestoreCopies(((b"k", record),)),
    ],
    ids=["read repair", "hint", "restore"],
)
async def test_an_old_node_is_sent_the_version_of_a_copy_that_it_cannot_read(world, message):
    new, old = await world.node("n1"), await old_node(world, "n2")
    await new.join(old)
    operation, arguments = call_of(message(LARGE))
    await new.call("n2", operation, *arguments)
    assert [served[:2] for served in old.served] == [call_of(message(EXPIRED))]


@pytest.mark.parametrize(
    ("asked", "page"),
    [
        (Pull(b"\0\0", b"\0", b""), lambda record: PullPage(((b"k", record),), 1, b"", bytes(16), b"")),
        (Fetch((b"k",)), lambda record: FetchPage(((b"k", record),), 1)),
    ],
)
async def test_an_old_node_gets_past_a_page_that_it_cannot_read(world, asked, page):
    assert await answer_to_an_old_node(world, asked, page(LARGE)) == page(EXPIRED)


async def test_an_update_whose_reply_an_old_node_cannot_read_has_an_unknown_outcome(world):
    applied = UpdateOutcome("", "", None, VERSION, True, 2, 3, (), bytes(700_000))
    assert (await answer_to_an_old_node(world, UPDATE, applied)).failure == "outcome-unknown"


async def test_so_have_the_updates_that_share_its_frame(world):
    applied = UpdateOutcome("", "", None, VERSION, True, 2, 3, (), bytes(400_000))
    reply = await answer_to_an_old_node(world, ForwardUpdates((UPDATE, UPDATE)), UpdateOutcomes((applied, applied)))
    assert [outcome.failure for outcome in reply.outcomes] == ["outcome-unknown"] * 2
