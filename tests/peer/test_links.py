"""Links between peer transports: which peers they refuse, when they dial again, and how many they keep."""

import asyncio
import random
from unittest.mock import Mock

import pytest
from msgspec.structs import replace as changed

from tests.support.replication.peer_transports import VERSION, Node, polled
from tests.support.waiting import WAIT_MAX_S
from zephyr.config import Settings
from zephyr.errors import ConfigError
from zephyr.peer.dialled import QUICK_ATTEMPTS, reconnect_delay_s
from zephyr.peer.link import LINK_IDLE_S, LINK_STABLE_S
from zephyr.peer.tcp import LINKS_KEPT, PeerTransport
from zephyr.protocol.frames import encode_hello
from zephyr.protocol.model import CLUSTER_VERSION_MIN, PROTOCOL_MAX, PROTOCOL_MIN, Member, NodeId
from zephyr.protocol.peer import Goodbye, Hello, Operation, Status
from zephyr.resources.ledger import MemoryLedger
from zephyr.system.clock import monotonic_s

# --- refused connections ------------------------------------------------------------------------------

CLOSED_PORT = "127.0.0.1:1"


async def test_clusters_of_other_names_refuse_each_other_and_both_say_why(world):
    n1, n2 = await world.node("n1", cluster="red"), await world.node("n2", cluster="blue")
    n1.set_peers(n2.member)
    call_id = n1.send("n2", Operation.READ, b"k")
    reason = "turned away: cluster blue here, cluster red there"
    assert await n1.failure(call_id) == (reason, False)
    await world.changes.until(n1.disconnections)
    assert n1.disconnections() == [reason]
    assert n1.transport._links["n2"]._failures >= QUICK_ATTEMPTS  # no quick retries after a refusal
    assert n2.transport.counters.connections["refused"] >= 1
    assert not n2.served


async def test_the_caller_checks_the_cluster_too(world):
    n1, peer = await world.node("n1", cluster="red"), await world.stranger()
    n1.set_peers(peer.member)
    await world.changes.until(n1.disconnections)
    assert n1.disconnections() == ["cluster red here, cluster dev there"]
    await world.changes.until(lambda: any(type(frame) is Goodbye for frame in peer.frames))
    assert peer.frames[1] == Goodbye("cluster red here, cluster dev there")


OLDEST = PROTOCOL_MIN + CLUSTER_VERSION_MIN


@pytest.mark.parametrize(
    ("theirs", "answer"),
    [
        ((PROTOCOL_MIN, OLDEST - 1), Goodbye),
        ((PROTOCOL_MAX + 1, PROTOCOL_MAX + 3), Goodbye),
        ((PROTOCOL_MIN, OLDEST), Hello),
        ((PROTOCOL_MAX, PROTOCOL_MAX + 1), Hello),
    ],
)
async def test_protocols_without_overlap_refuse_each_other(world, theirs, answer):
    n1 = await world.node("n1")
    raw = await world.raw(n1)
    raw.writer.write(encode_hello(Hello(*theirs, "dev", 1 << 20, Member("s1", "h:1", "h:1", "h:1", 1))))
    [frame] = await raw.frames(1)
    assert type(frame) is answer
    if answer is Goodbye:
        reason = f"protocol {OLDEST} to {PROTOCOL_MAX} here, {theirs[0]} to {theirs[1]} there"
        assert [frame, *await raw.rest()] == [Goodbye(reason)]


async def test_another_id_at_a_members_address_is_refused(world):
    n1, n2 = await world.node("n1"), await world.node("n2")
    n1.set_peers(changed(n2.member, id="n3"))
    await world.changes.until(n1.disconnections)
    assert n1.disconnections() == [f"{n2.member.peer} answers as n2, not as n3"]
    assert not n1.connected_ids()


async def test_a_node_does_not_link_to_its_own_id(world):
    n1 = await world.node("n1")
    n1.set_peers(n1.member)
    await world.changes.until(n1.disconnections)
    assert n1.disconnections() == ["turned away: n1 is the id of the node that answers here"]


# --- ends and new beginnings --------------------------------------------------------------------------


async def test_calls_in_flight_fail_as_sent_when_the_peer_dies_and_the_link_comes_back_at_once(world):
    n1, peer = await world.node("n1"), await world.stranger()
    await n1.join(peer)
    n1.transport._links["s1"].connection.up_since_s -= LINK_STABLE_S
    calls = [n1.send("s1", Operation.READ, b"%d" % number) for number in range(3)]
    await world.changes.until(lambda: len(peer.requests) == 3)
    peer.accepted[0].abort()
    await world.changes.until(lambda: len(n1.failures) == 3)
    assert [n1.failures[call_id][1] for call_id in calls] == [True, True, True]
    queued = n1.send("s1", Operation.READ, b"queued while the link dials again")
    await world.changes.until(lambda: len(peer.requests) == 4)
    peer.answer(peer.requests[3], b"there")
    await world.changes.until(lambda: queued in n1.replies)
    assert [type(event) for event in n1.connections] == [Member, tuple, Member]


async def test_a_peer_that_is_gone_refuses_and_its_calls_fail_at_once(world):
    n1, n2 = await world.node("n1"), await world.node("n2")
    await n1.join(n2)
    await n2.transport.close()
    refused = f"{n2.member.peer} refused the connection"
    await world.changes.until(lambda: refused in n1.disconnections())
    assert n1.disconnections() == ["said goodbye: stopping", refused]
    assert await n1.failure(n1.send("n2", Operation.READ, b"k")) == (refused, False)


async def test_a_link_comes_back_when_the_peer_is_back(world):
    n1, n2 = await world.node("n1"), await world.node("n2")
    await n1.join(n2)
    address = n2.member.peer
    await n2.transport.close()
    await world.changes.until(lambda: len(n1.disconnections()) == 2)
    await n2.start(address)
    await world.changes.until(lambda: isinstance(n1.connections[-1], Member))
    assert await n1.call("n2", Operation.READ, b"k") == (Status.OK, (None,))


async def test_requests_queue_for_the_first_attempt_and_fail_unsent_when_it_fails(world):
    n1, peer = await world.node("n1"), await world.stranger()
    peer.stop_listening()
    n1.set_peers(peer.member)
    calls = [n1.send("s1", Operation.READ, b"k") for _ in range(3)]
    assert not n1.failures
    await world.changes.until(lambda: len(n1.failures) == 3)
    assert [n1.failures[call_id] for call_id in calls] == [(f"{peer.member.peer} refused the connection", False)] * 3


async def test_the_same_failure_is_reported_once(world):
    n1, peer = await world.node("n1"), await world.stranger()
    peer.stop_listening()
    n1.set_peers(peer.member)
    link = n1.transport._links["s1"]
    await polled(lambda: link._failures >= 4)
    assert n1.disconnections() == [f"{peer.member.peer} refused the connection"]


async def test_a_peer_that_accepts_and_says_nothing_is_given_up(world, monkeypatch):
    monkeypatch.setattr("zephyr.peer.connection.HELLO_TIMEOUT_S", 0.05)
    n1, peer = await world.node("n1"), await world.stranger()
    peer.greets = False
    n1.set_peers(peer.member)
    assert await n1.failure(n1.send("s1", Operation.READ, b"k")) == ("no hello within 0.05 s", False)
    peer.greets = True
    await world.changes.until(n1.connected_ids)


async def test_a_link_that_is_lost_as_soon_as_it_is_up_backs_off(world):
    n1, peer = await world.node("n1"), await world.stranger()
    peer.hangs_up_after_hello = True
    n1.set_peers(peer.member)
    link = n1.transport._links["s1"]
    await world.changes.until(lambda: link._failures >= 3)
    assert not link.connection.takes_requests


def test_the_delays_between_attempts_grow_to_a_second_and_no_further():
    rng = random.Random(1)
    assert [reconnect_delay_s(failures, rng) for failures in range(4)] == [0, 0.010, 0.050, 0.150]
    for failures in (4, 5, 6, 7, 20, 100_000):
        delays = [reconnect_delay_s(failures, rng) for _ in range(50)]
        assert 0.15 <= min(delays) < max(delays) <= 1.0


async def test_a_peer_with_a_new_address_gets_a_new_connection(world):
    n1, n2, other = [await world.node(node_id) for node_id in ("n1", "n2", "n2")]
    await n1.join(n2)
    n1.set_peers(other.member)
    await world.changes.until(lambda: n1.connections[2:] == [other.member])
    assert n1.connections[1] == ("n2", f"n2 is at {other.member.peer} now")
    n1.send("n2", Operation.READ, b"k")
    await world.changes.until(lambda: other.served)


async def test_a_member_that_registers_again_keeps_its_links_and_its_calls(world):
    n1, n2 = await world.node("n1"), await world.node("n2")
    await n1.join(n2)
    call_id = n1.send("n2", Operation.READ, b"k")
    n2.member = changed(n2.member, epoch=2)
    n1.set_peers(n2.member)
    n1.set_peers(changed(n2.member, state="leaving", weight=3.0))
    await world.changes.until(lambda: call_id in n1.replies)
    assert n1.transport.counters.connections["up"] == 1
    assert len(n1.connections) == 1


async def test_a_new_generation_is_dialled_at_once_though_the_old_one_is_in_back_off(world, monkeypatch):
    monkeypatch.setattr("zephyr.peer.dialled.RECONNECT_DELAYS_S", (1000.0, 1000.0))
    n1, n2 = await world.node("n1"), await world.node("n2")
    address = n2.member.peer
    await n2.transport.close()
    n1.set_peers(n2.member)
    await world.changes.until(lambda: n1.disconnections() == [f"{address} refused the connection"])
    await n2.start(address)
    n1.set_peers(changed(n2.member, epoch=2))
    await world.changes.until(n1.connected_ids)


@pytest.mark.parametrize("seed", range(5))
async def test_every_call_ends_once_and_unsent_means_unserved_whatever_breaks(world, seed):
    rng = random.Random(seed)
    nodes = [await world.node(node_id) for node_id in ("n1", "n2", "n3")]
    keys: dict[tuple[NodeId, int], bytes] = {}

    def send(node: Node, peer: Node) -> None:
        key = f"{node.member.id} {node.call_id + 1}".encode()
        value = bytes(rng.choice([10, 300_000]))
        keys[node.member.id, node.send(peer.member.id, Operation.WRITE, key, value)] = key

    def break_something(node: Node, peer: Node) -> None:
        connections = sorted(node.transport.connections, key=id)
        match rng.randrange(4):
            case 0 if connections:
                rng.choice(connections).transport.abort()
            case 1 if connections:
                rng.choice(connections).leave("a test wants it")
            case 2:
                node.set_peers(peer.member)
            case 3:
                peer.member = changed(peer.member, epoch=peer.member.epoch + 1)

    for _ in range(300):
        node, peer = rng.sample(nodes, 2)
        if rng.randrange(8):
            send(node, peer)
        else:
            break_something(node, peer)
            node.set_peers(*(other.member for other in nodes if other is not node))
        for _ in range(rng.randrange(3)):
            await asyncio.sleep(0)
    await world.changes.until(lambda: all(len(node.replies) + len(node.failures) == node.call_id for node in nodes))

    served = {arguments[0] for node in nodes for _, arguments, _ in node.served}
    for node in nodes:
        assert all(keys[node.member.id, call_id] in served for call_id in node.replies)
        unsent = [call_id for call_id, (_, sent) in node.failures.items() if not sent]
        assert not [call_id for call_id in unsent if keys[node.member.id, call_id] in served]
    assert sum(len(node.replies) for node in nodes) > 0
    assert sum(len(node.failures) for node in nodes) > 0


async def test_a_peer_that_is_left_out_receives_a_goodbye_and_its_calls_fail(world):
    n1, peer = await world.node("n1"), await world.stranger()
    await n1.join(peer)
    written = n1.send("s1", Operation.READ, b"k")
    await world.changes.until(lambda: peer.requests)
    unwritten = n1.send("s1", Operation.READ, b"k")
    n1.set_peers()
    assert await n1.failure(written) == ("s1 is no longer a peer", True)
    assert await n1.failure(unwritten) == ("s1 is no longer a peer", False)
    await world.changes.until(lambda: peer.ended == 1)
    assert peer.frames[-1] == Goodbye("s1 is no longer a peer")
    assert len(peer.requests) == 1
    assert len(n1.connections) == 1


@pytest.mark.parametrize("does_answer", [True, False])
async def test_a_peer_that_is_left_out_may_still_answer_and_is_not_dialled_again(world, monkeypatch, does_answer):
    monkeypatch.setattr("zephyr.peer.tcp.PARTING_S", WAIT_MAX_S)
    n1, peer = await world.node("n1"), await world.stranger()
    await n1.join(peer)
    written = n1.send("s1", Operation.READ, b"k")
    await world.changes.until(lambda: peer.requests)
    n1.set_peers()
    if does_answer:
        peer.answer(peer.requests[0], b"value")
        await world.changes.until(lambda: written in n1.replies)
    peer.close()
    await polled(lambda: not n1.transport.connections)
    assert does_answer or (await n1.failure(written))[1]
    assert (n1.disconnections(), [task for task in n1.transport.tasks if not task.done()]) == ([], [])


async def test_closing_fails_what_is_open_and_says_goodbye(world):
    n1, peer, n2 = await world.node("n1"), await world.stranger(), await world.node("n2")
    await n1.join(peer)
    await n2.join(n1)
    call_id = n1.send("s1", Operation.READ, b"k")
    await world.changes.until(lambda: peer.requests)
    await n1.transport.close()
    assert n1.failures == {call_id: ("this node is stopping", True)}
    await world.changes.until(lambda: peer.ended == 1)
    assert peer.frames[-1] == Goodbye("this node is stopping")
    await world.changes.until(n2.disconnections)
    assert n2.disconnections()[0] == "said goodbye: stopping"
    assert await n1.failure(n1.send("s1", Operation.READ, b"k")) == ("this node is stopping", False)
    await n1.transport.close()


async def test_a_taken_port_is_one_clear_line(world):
    n1 = await world.node("n1")
    n2 = Node("n2", world.changes)
    with pytest.raises(ConfigError, match=f"--peer: {n1.member.peer} is taken by another program"):
        await n2.start(n1.member.peer)
    with pytest.raises(ConfigError, match=r"--peer: cannot listen at 192\.0\.2\.1:1: "):
        await n2.start("192.0.2.1:1")


# --- detours ------------------------------------------------------------------------------------------


async def test_a_member_whose_port_is_blocked_answers_on_its_own_connection(world):
    n1, n2 = await world.node("n1"), await world.node("n2")
    await n2.join(n1)
    n1.set_peers(changed(n2.member, peer=CLOSED_PORT))
    await world.changes.until(n1.disconnections)
    assert await n1.call("n2", Operation.PULL_RANGES, b"slots") == (Status.OK, ("n2 got", b"slots"))
    assert n2.served == [(Operation.PULL_RANGES, (b"slots",), VERSION)]
    refused, _ = await n1.failure(n1.send("n2", Operation.READ, b"k"))
    assert "refused the connection" in refused, "the other owners answer clients"
    n2.set_peers()
    await polled(lambda: not n1.transport.callers)
    reason, _ = await n1.failure(n1.send("n2", Operation.PULL_RANGES, b"slots"))
    assert reason.startswith("no member reaches n2: ")


@pytest.mark.smoke
async def test_a_third_member_passes_on_what_two_others_copy_from_each_other(world):
    n1, n2, n3 = [await world.node(f"n{number}") for number in (1, 2, 3)]
    n1.set_peers(changed(n2.member, peer=CLOSED_PORT), n3.member)
    await world.changes.until(lambda: n1.disconnections() and "n3" in n1.connected_ids())
    reason, _ = await n1.failure(n1.send("n2", Operation.PULL_RANGES, b"slots"))
    assert reason.startswith("no member reaches n2: ")

    await n3.join(n2)
    assert await n1.call("n2", Operation.PULL_RANGES, b"slots") == (Status.OK, ("n2 got", b"slots"))
    assert n2.served == [(Operation.PULL_RANGES, (b"slots",), VERSION)]
    write = ("n2", int(Operation.WRITE), (b"k", b"v"))
    assert (await n1.call("n3", Operation.RELAY, *write))[0] == Status.UNREACHABLE
    assert (await n1.call("n3", Operation.RELAY, "n2"))[0] == Status.BAD_REQUEST


async def test_a_relayed_request_ends_when_its_receiver_dies(world):
    n1, n3, silent = await world.node("n1"), await world.node("n3"), await world.stranger("n2")
    await n1.join(n3)
    await n3.join(silent)
    n1.set_peers(changed(silent.member, peer=CLOSED_PORT), n3.member)
    await world.changes.until(n1.disconnections)
    call_id = n1.send("n2", Operation.PULL_RANGES, b"slots")
    await world.changes.until(lambda: silent.requests)
    silent.accepted[0].abort()
    assert await n1.failure(call_id) == (f"no member reaches n2: {n1.disconnections()[0]}", False)
    assert not n3.transport.detours


# --- large clusters -----------------------------------------------------------------------------------


async def test_in_a_large_cluster_each_member_is_tried_once_and_few_links_are_kept(world, monkeypatch):
    monkeypatch.setattr("zephyr.peer.tcp.LINKS_ALL_KEPT_MAX", 2)
    monkeypatch.setattr("zephyr.peer.tcp.LINKS_KEPT", 1)
    n1, *others = [await world.node(f"n{number}") for number in range(1, 6)]
    await n1.join(*others)
    links = n1.transport._links
    for link in links.values():
        link.sweep(monotonic_s() + LINK_IDLE_S + 1)
    (kept,) = [node_id for node_id, link in links.items() if link.connection is not None]
    resting = next(other for other in others if other.member.id != kept)
    assert await n1.call(resting.member.id, Operation.READ, b"k") == (Status.OK, (None,))
    assert links[resting.member.id].connection is not None
    assert not n1.disconnections()  # closing an idle connection says nothing about the member


async def test_a_node_that_meets_many_members_dials_one_in_a_turn(world, monkeypatch):
    n1, *others = [await world.node(f"n{number}") for number in range(1, 6)]
    addresses, dialled = n1.transport.resolver.addresses, []
    monkeypatch.setattr(n1.transport.resolver, "addresses", lambda host: dialled.append(host) or addresses(host))
    n1.transport.set_peers([other.member for other in others])
    while (before := len(dialled)) < len(others):
        await asyncio.sleep(0)
        assert len(dialled) <= before + 1


async def test_a_link_that_is_not_kept_is_made_again_after_it_was_lost(world, monkeypatch):
    monkeypatch.setattr("zephyr.peer.tcp.LINKS_ALL_KEPT_MAX", 0)
    monkeypatch.setattr("zephyr.peer.tcp.LINKS_KEPT", 0)
    n1, peer = await world.node("n1"), await world.stranger()
    n1.set_peers(peer.member)
    link = n1.transport._links["s1"]
    n1.send("s1", Operation.READ, b"k")
    await world.changes.until(lambda: peer.requests)
    link.connection.up_since_s -= LINK_STABLE_S
    peer.accepted[0].abort()
    await world.changes.until(n1.disconnections)
    await world.changes.until(lambda: len(peer.accepted) == 2 and link.connection.greeted)
    n1.set_peers(peer.member)
    link.close("idle")
    n1.set_peers(peer.member)
    assert link.connection is None, "the host knows of no loss"


def test_the_kept_links_hardly_change_when_a_member_comes():
    settings = Settings(id="n0")
    transport = PeerTransport(settings, Mock(), random.Random(1), MemoryLedger(settings))
    ids = [f"n{number}" for number in range(1, 101)]
    before = transport._kept(dict.fromkeys(ids))
    after = transport._kept(dict.fromkeys([*ids, "n101"]))
    assert len(before) == len(after) == LINKS_KEPT
    assert len(before - after) <= 1
    settings = Settings(id="n101")
    other = PeerTransport(settings, Mock(), random.Random(1), MemoryLedger(settings))
    assert other._kept(dict.fromkeys(ids)) != before
    assert transport._kept(dict.fromkeys(ids[:64])) == set(ids[:64])
