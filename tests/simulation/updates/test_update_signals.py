"""What an outcome asks of its coordinator: by fields from cluster version 5 on, and by texts before."""

import pytest
from msgspec.structs import replace

from tests.support.simulation.large_hash import hset
from tests.support.simulation.movable_keys import TypedKeysClient
from tests.support.simulation.slow_slices import MORE, SlicedHashClient
from zephyr.redis.requests import request_for
from zephyr.replication.paxos import dispatch


@pytest.mark.nightly(but=["5"])
@pytest.mark.parametrize("version", [3, 4, 5])
def test_replies_without_room_change_nothing_through_any_node(monkeypatch, version):
    keys, seen, decode = TypedKeysClient(version), [], dispatch.decode_update
    monkeypatch.setattr(dispatch, "decode_update", lambda message: seen.append(message) or decode(message))
    for node_id in keys.cluster.nodes:
        key = keys.fresh()
        keys.run(key, "set", "x" * 1000)
        request = request_for(key, [[b"getdel", key]], 1 << 20)
        request.room_bytes = 1000
        assert (keys.cluster.ask(node_id, request).missing_bytes, keys.run(key, "exists")) == (1003, 1)
        request.room_bytes = 1003
        outcome = keys.cluster.ask(node_id, request)
        assert (outcome.missing_bytes, outcome.replies, keys.run(key, "exists")) == (0, [b"x" * 1000], 0)
    assert {(bool(message.room_bytes), b"room" in message.value) for message in seen} == {(version == 5, version < 5)}


@pytest.mark.parametrize(("version", "dropped"), [(4, {"signal": 0}), (5, {"detail": "in other words"})])
def test_a_long_update_gets_more_time_by_the_text_of_release_0_4_or_by_the_signal_alone(monkeypatch, version, dropped):
    encode = dispatch.encode_outcome
    monkeypatch.setattr(dispatch, "encode_outcome", lambda outcome: replace(encode(outcome), **dropped))
    client = SlicedHashClient(monkeypatch, 0.1, version_max=version)
    assert client.end_of(client.begin_long(client.outsider, hset(MORE))) == [len(MORE)]
