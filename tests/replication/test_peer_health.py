"""The record of each peer: its permissions, and what a new view lets it forget."""

import itertools
import re

import pytest

from tests.support.replication.replicas import at, build, route
from zephyr.replication import peer_health
from zephyr.replication.peer_health import RELAPSE_S, PeerHealth

ROWS = {name: rest for name, *rest in (re.split(r" {2,}", line.strip()) for line in peer_health.__doc__.splitlines())}
NAMES = {
    (False, False): ("healthy", "silent"),
    (True, False): ("a suspect", "a silent suspect"),
    (False, True): ("unfit", "silent and unfit"),
    (True, True): ("unfit", "silent and unfit"),
}


@pytest.mark.parametrize(("is_suspect", "is_unfit", "is_silent"), [*itertools.product((False, True), repeat=3)])
def test_each_standing_is_as_the_table_says(is_suspect, is_unfit, is_silent):
    peer = PeerHealth("n2", is_gone=False)
    peer.set_suspect(is_suspect=is_suspect)
    peer.set_unfit(is_unfit=is_unfit)
    peer.set_silent(is_silent=is_silent)
    entries = peer.permissions.serve_reads, peer.permissions.run_updates, peer.permissions.be_awaited
    assert [entry.value for entry in entries] == ROWS[NAMES[is_suspect, is_unfit][is_silent]]


def test_a_former_member_leaves_no_record():
    node = build("n1", "n2", "n3")
    route(node, ["n9"])
    node.latencies.answered("n9", 0.01)
    node.latencies.count_unanswered("n9", 1)
    node.context.silence.watch(["n9"], 1, at(1))
    route(node)
    node.poll(at(1))
    peers = node.context.peers
    assert ("n9" in peers.records, peers.watched, node.latencies.totals()) == (False, [], {})
    assert peers.of("n9").is_gone


def test_its_record_stays_while_it_could_relapse():
    node = build("n1", "n2", "n3")
    node.context.peers.of("n9").probes.recovered_s = 1
    for second, is_kept in (RELAPSE_S, True), (RELAPSE_S + 1, False):
        route(node)
        node.poll(at(second))
        assert ("n9" in node.context.peers.records) == is_kept


def test_an_unreachable_member_keeps_its_latency_but_is_not_busy():
    node = build("n1", "n2", "n3")
    node.latencies.answered("n2", 0.01)
    node.routes.note_busy("n2", at(1))
    route(node, ["n2"])
    assert (node.latencies.totals(), node.context.peers.of("n2").is_busy(at(1))) == ({"n2": (1, 0.01)}, False)
