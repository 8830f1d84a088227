"""The members' reports, and the one timer that refreshes them."""

from math import inf

import pytest

from tests.support.membership.fake_sources import Gossip, at
from zephyr.membership.progress import (
    ASK_ONCE_PAUSE_S,
    BURST_S,
    OVERDRAFT_S,
    PINGS_PER_S,
    ProgressReport,
    decode_report,
)

RING = b"r" * 16


@pytest.mark.parametrize(
    ("payload", "report"),
    [
        (b"", ProgressReport()),
        (b"short", ProgressReport()),
        (RING + b"\x01", ProgressReport(RING, True, 0, 5)),
        (RING + b"\x00\x00\x00\x01\x02 and later fields", ProgressReport(RING, False, 258, 5)),
        (RING + bytes(5) + b"\x01", ProgressReport(RING, asked_s=5, misses_members=True)),
        (RING + bytes(6) + b"\x01", ProgressReport(RING, asked_s=5, knows_loss=True)),
    ],
)
def test_payloads_of_all_versions_are_read(payload, report):
    assert decode_report(payload, 5) == report


def test_watchers_share_their_rounds_at_the_pace_of_the_most_urgent():
    progress, rounds = Gossip().progress, []
    progress.watch("flush", RING, 1, 4, at(0))
    progress.watch("step", RING, 5, 5, at(0))
    for _ in range(6):
        rounds.append(progress.deadline())
        progress.poll(at(rounds[-1]))
    assert rounds == [0, 1, 2, 4, 8, 12]
    progress.unwatch("flush")
    assert progress.deadline() == 17
    progress.unwatch("step")
    assert progress.deadline() == inf


def test_single_requests_are_spaced():
    gossip = Gossip()
    for tenth in range(10):
        gossip.progress.ask_once(at(tenth * ASK_ONCE_PAUSE_S / 10))
        gossip.progress.poll(at(tenth * ASK_ONCE_PAUSE_S / 10))
    assert (len(gossip.rolls), gossip.progress.deadline()) == (1, ASK_ONCE_PAUSE_S)


def pinged(gossip: Gossip, seconds: int) -> int:
    for step in range(seconds * 100):
        gossip.progress.poll(at(step / 100))
    return sum(map(len, gossip.asked))


def cluster_of(count: int) -> Gossip:
    return Gossip(*(f"m{number}" for number in range(count - 1)))


@pytest.mark.parametrize("slowness", [1, 9])
@pytest.mark.parametrize("count", [10, 50, 200])
def test_all_watches_together_keep_to_the_budget_which_shrinks_on_a_slow_node(count, slowness):
    gossip, rate = cluster_of(count), PINGS_PER_S / slowness
    gossip.slowness = slowness
    for watcher in ("unconfirmed", "flush", "stop", "readiness"):
        gossip.progress.watch(watcher, None, 0.01, 0.01, at(0))
    assert 9 * rate < pinged(gossip, 10) <= (10 + BURST_S) * rate + count


def test_a_watch_asks_only_the_members_that_it_waits_for():
    gossip = cluster_of(50)
    gossip.progress.watch("step", None, 1, 1, at(0), awaited=lambda: ["m3", "m4"])
    assert pinged(gossip, 3) == 6


def test_the_confirmation_of_the_ring_never_waits_for_the_budget_and_leaves_the_others_a_turn():
    gossip = cluster_of(200)
    gossip.slowness = 9
    gossip.progress.watch("ownership", None, 0.25, 0.25, at(0), awaited=lambda: list(gossip.members)[:150])
    gossip.progress.watch("flush", None, 0.01, 0.01, at(0), awaited=lambda: ["m198"])
    pinged(gossip, 10)
    assert sum("m0" in asked for asked in gossip.asked) == 40
    assert sum("m198" in asked for asked in gossip.asked[-8:]) > 0


def test_the_first_question_after_a_lapse_of_the_confirmation_may_overdraw_the_budget_but_not_again_and_again():
    gossip = cluster_of(64)
    gossip.slowness = 9
    gossip.progress.ask_once(at(0))
    gossip.progress.poll(at(0))
    gossip.progress.watch("unconfirmed", None, 0.05, 1, at(0.1))
    assert gossip.progress.deadline() == 0.1
    for second in range(1, 31):
        gossip.progress.watch("unconfirmed", second, 0.05, 1, at(second))
        gossip.progress.poll(at(second))
    assert sum(map(len, gossip.asked)) <= (30 + BURST_S + OVERDRAFT_S) * PINGS_PER_S / 9 + 64


def test_awaited_members_that_are_dead_cost_nothing_of_the_budget():
    gossip, dead = cluster_of(3), [f"dead{number}" for number in range(2000)]
    for node_id in dead:
        gossip.says(node_id, "dead")
    gossip.progress.watch("stop", None, 1, 1, at(0), awaited=lambda: ["m0", *dead])
    assert pinged(gossip, 3) == 3
