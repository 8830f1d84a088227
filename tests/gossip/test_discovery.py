"""The search for unknown and lost members: seeds, and addresses of dead members."""

from itertools import pairwise

from tests.support.gossip.one_member import EPOCH, GossipMember, member, notes
from zephyr.gossip.discovery import DEAD_PING_INTERVAL_S, SEED_RETRY_FIRST_S, SEED_RETRY_MAX_S, SEED_REVISIT_S
from zephyr.protocol.events import OpenStream, ResolveSeeds, SeedsResolved, StreamReplied
from zephyr.protocol.gossip import Alive, Dead, Left, Packet, Ping, Sync, SyncEntry


def test_the_dead_are_asked_now_and_then_so_that_a_healed_partition_merges():
    one = GossipMember("a", "b")
    one.hear("b", Dead("a", EPOCH, 0, "b"))
    effects = one.until(1.5 * DEAD_PING_INTERVAL_S)
    assert "a:2" in [address for address, message in one.said(effects, Dead) if message.id == "a"]


def test_a_member_that_left_is_still_pinged_and_found_when_its_address_is_used_again():
    one = GossipMember("a", "b")
    one.hear("b", Left("a", EPOCH, 0))
    said = one.messages(one.until(100 * DEAD_PING_INTERVAL_S))
    assert any(address == "a:2" and type(message) is Ping for address, message in said)
    assert ("a:2", Alive(one.swim.member, one.swim.incarnation)) in said
    one.hear("a", Alive(member("a", EPOCH + 1), 0), epoch=EPOCH + 1)
    assert one.state("a") == "alive"


def test_a_live_member_that_names_an_unknown_one_is_asked_for_its_table():
    one = GossipMember("a", "b", "c")
    one.hear("b", Dead("c", EPOCH, 0, "b"))

    def asked(node_ids, witness):
        return [it.address for it in one.swim.ask_about(node_ids, witness) if isinstance(it, OpenStream)]

    assert asked([one.swim.member.id, "a", "b", "c"], "a") == asked(["x"], "c") == asked(["x"], "x") == []
    assert asked(["a", "x"], "a") == ["a:2"]


def resolve_times(one: GossipMember, seconds: float, answer: object) -> list[float]:
    """Return when the seeds were asked for, each time answered."""
    times_s = [0.0] if any(isinstance(effect, ResolveSeeds) for effect in one.effects) else []
    if times_s:
        one.event(answer)
    while one.swim.deadline() <= seconds:
        effects = one.until(one.swim.deadline())
        for address, ping in one.said(effects, Ping):
            one.answer(address, ping)
        if any(isinstance(effect, ResolveSeeds) for effect in effects):
            times_s.append(one.now_s)
            one.event(answer)
    return times_s


def test_while_alone_a_name_that_does_not_resolve_is_asked_for_again_and_again_with_growing_pauses():
    one = GossipMember(join=("dns:zephyr:7946",))
    failed = SeedsResolved((), ("seed dns:zephyr:7946: no address",))
    times_s = resolve_times(one, 600.0, failed)
    pauses_s = [later - sooner for sooner, later in pairwise(times_s)]
    assert pauses_s[0] < 1.3 * SEED_RETRY_FIRST_S
    assert max(pauses_s) <= 1.25 * SEED_RETRY_MAX_S
    assert len(times_s) > 600 / (1.25 * SEED_RETRY_MAX_S)
    assert notes(one.effects) == ["seed-unresolved"], "which is said once"


def test_a_seed_that_resolves_is_asked_for_all_it_knows():
    one = GossipMember(join=("a:2",))
    effects = one.event(SeedsResolved(("a:2", "me:2"), ()))
    [stream] = [effect for effect in effects if isinstance(effect, OpenStream)]
    assert stream.address == "a:2"
    one.event(
        StreamReplied(stream.stream_id, Packet("a", EPOCH, (Sync((SyncEntry(member("a"), 0, "alive"),), False),)))
    )
    assert one.state("a") == "alive"


def test_seeds_are_visited_now_and_then_even_when_the_cluster_is_healthy():
    one = GossipMember("a", "b", join=("a:2", "x:2"))
    times_s = resolve_times(one, 300.0, SeedsResolved(("a:2", "x:2"), ()))
    assert 300 / (1.25 * SEED_REVISIT_S) - 1 <= len(times_s) <= 300 / (0.75 * SEED_REVISIT_S) + 1
    streams = [effect for effect in one.effects if isinstance(effect, OpenStream)]
    assert "x:2" in [stream.address for stream in streams], "where no member is known to be"
