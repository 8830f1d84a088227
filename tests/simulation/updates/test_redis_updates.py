"""Redis commands and scripts travel to an owner that can run them."""

import pytest

from tests.support.simulation.replication import owners_of
from tests.support.simulation.updates import KEY, KeyClient, block, increment
from zephyr.protocol.model import Failure, ReadRequest, UpdateRequest
from zephyr.redis.requests import request_for
from zephyr.redis.types import strings
from zephyr.replication import writes
from zephyr.replication.paxos.states import RETRIES_MAX
from zephyr.store.record import ValueType, record_type
from zephyr.updates import http

SCRIPT = [b"eval", b"return redis.call('incr', KEYS[1])", b"1", KEY]


def test_commands_scripts_and_http_updates_count_together():
    client = KeyClient(redis="6379")
    outcomes = client.together(client.outsider, increment(), block([b"incr", KEY], [b"hlen", KEY]), block(SCRIPT))
    assert outcomes[1].replies[1].text.startswith("WRONGTYPE")
    assert client.value() == 3


def test_a_hash_longer_than_a_frames_arrays_travels_and_stays_a_hash_after_a_patch():
    client, words = KeyClient(), [b"%d" % number for number in range(10_000)]
    cluster = client.cluster
    outcome = cluster.ask(client.outsider, block([b"hset", KEY, *words], [b"hkeys", KEY]), wait_s=0.3)
    assert outcome.replies == [5000, words[::2]]
    assert cluster.ask(client.outsider, UpdateRequest(KEY, "expire", ttl_ms=9000), wait_s=0.3).failure is None
    assert record_type(cluster.ask(client.outsider, ReadRequest(KEY), wait_s=0.3).record) is ValueType.HASH


@pytest.mark.nightly
@pytest.mark.parametrize("runner", ["third", "outsider"])
def test_owners_without_scripts_are_passed_over(runner):
    client = KeyClient(redis="6379")
    for node_id in {*owners_of(client.cluster, KEY)} - {getattr(client, runner)}:
        client.updates(node_id).context.updater._scripts = None
    assert client.cluster.ask(client.outsider, block(SCRIPT), wait_s=2).replies == [1]
    assert client.updates(getattr(client, runner)).proposer.update_count == 1
    assert client.unfit() == []


def test_a_node_without_lua_declines_the_scripts_of_its_peers(monkeypatch):
    monkeypatch.setattr("zephyr.config.HAS_LUA", False)
    client = KeyClient(redis="6379")
    assert client.cluster.ask(client.outsider, block(SCRIPT), wait_s=2).failure is Failure.UNAVAILABLE
    assert client.cluster.ask(client.outsider, block([b"incr", KEY]), wait_s=0.3).replies == [1]


@pytest.mark.nightly
@pytest.mark.parametrize("settings", [{}, {"redis": "6379", "redis_scripts": "off"}])
def test_scripts_need_the_listener_and_their_setting(settings):
    client = KeyClient(**settings)
    outcome = client.cluster.ask(client.first, block(SCRIPT), wait_s=0.3)
    assert outcome.failure is Failure.UNAVAILABLE
    assert "--redis-scripts" in outcome.detail


@pytest.mark.parametrize(
    ("module", "name", "update"),
    [(strings, "_count", block([b"del", KEY], [b"incr", KEY])), (strings, "_count", block(SCRIPT)),
     (http, "_increment", increment())],
)  # fmt: skip
def test_an_update_that_meets_a_bug_fails_alone_and_is_logged(module, name, update, monkeypatch):
    client = KeyClient(redis="6379")
    monkeypatch.setattr(module, name, lambda *_: {}[b"a secret"])
    append = block([b"append", KEY, b"1"])
    _, failed, _ = client.together(client.first, append, update, append, wait_s=0.5)
    text = failed.detail or failed.replies.text
    assert "internal error (KeyError" in text
    assert "secret" not in text
    assert client.value() == 11
    assert any("update-failed" in line for line in client.cluster.log)
    monkeypatch.undo()
    assert client.cluster.ask(client.first, block(SCRIPT), wait_s=0.3).replies == [12]


def test_a_busy_key_does_not_shorten_the_ttls_of_others():
    client = KeyClient()
    cluster = client.cluster
    lock = request_for(b"lock", [[b"set", b"lock", b"mine", b"nx", b"px", b"100"]], 100)
    assert cluster.ask(client.outsider, lock).replies == ["OK"]
    cluster.wait(0.06)
    for node_id in cluster.nodes:
        writes.outbid(cluster.node(node_id).coordinator.context, RETRIES_MAX, cluster.instant())
    assert cluster.ask(client.outsider, lock).replies == [None]
    cluster.wait(0.04)
    assert cluster.ask(client.outsider, lock).replies == ["OK"]
