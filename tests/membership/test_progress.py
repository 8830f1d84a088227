"""The members' reports, and the one timer that refreshes them."""

from math import inf

import pytest
from witnesses import Gossip, at

from zephyr.membership.progress import ASK_ONCE_PAUSE_S, Report, decode_report

RING = b"r" * 16


@pytest.mark.parametrize(
    ("payload", "report"),
    [
        (b"", Report()),
        (b"short", Report()),
        (RING + b"\x01", Report(RING, True, 0, 5)),
        (RING + b"\x00\x00\x00\x01\x02 and later fields", Report(RING, False, 258, 5)),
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
