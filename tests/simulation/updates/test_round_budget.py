"""Rounds share one budget of work and bytes, and wait for it."""

from itertools import pairwise

import pytest

from tests.support.simulation.updates import KeyClient, keys_of
from zephyr.chaos.values import incompressible
from zephyr.protocol.model import UpdateRequest, WriteRequest
from zephyr.redis.draft import WORK_MAX
from zephyr.redis.lua.scripts import Scripts
from zephyr.resources.scheduler import REST_S


def script(key, text):
    return UpdateRequest(key, "commands", commands=[[b"eval", text, b"1", key]])


@pytest.mark.parametrize("replicas", [1, 3])
def test_the_node_rests_between_slow_scripts_and_runs_other_updates_first(replicas, monkeypatch):
    client, runs = KeyClient(redis="6379", replicas=replicas), []

    def run(_scripts, key, words):
        runs.append((words[1], client.cluster.now_s))
        key.meter.work += WORK_MAX // 2 if words[1] == b"slow" else 0

    monkeypatch.setattr(Scripts, "running", run)
    *slow, quick = keys_of(client, "n1", 21)
    outcomes = client.together("n1", *[script(key, b"slow") for key in slow], script(quick, b"quick"), wait_s=1)
    assert [outcome.failure for outcome in outcomes] == [None] * 21
    assert [text for text, _ in runs].index(b"quick") <= 2
    moments = [at_s for text, at_s in runs if text == b"slow"]
    assert min(later - earlier for earlier, later in pairwise(moments)) >= REST_S


def test_the_records_of_rounds_never_fill_a_peers_queue(monkeypatch):
    client = KeyClient(memory=256 << 20)
    keys, waits, peaks = keys_of(client, client.first, 30), client.updates(client.first).proposer.waits, []
    for key in keys:
        assert (
            client.cluster.ask(client.first, WriteRequest(key, incompressible(1_000_000)), wait_s=0.05).failure is None
        )
    release = waits.release
    monkeypatch.setattr(waits, "release", lambda size: (peaks.append(waits.proposals.used_bytes), release(size)))
    outcomes = client.together(client.first, *[UpdateRequest(key, "expire", ttl_ms=600_000) for key in keys], wait_s=1)
    assert [outcome.failure for outcome in outcomes] == [None] * 30
    assert 2_000_000 < max(peaks) < client.cluster.node(client.first).ledger.accounts["peers"].bytes_max / 2
    assert waits.proposals.used_bytes == 0
