"""The requests that removals and batches take."""

import pytest

from tests.support.clients.model_cluster import HUNG, ModelCluster
from zephyr.client import RejectedError, Response
from zephyr.client.failover import Failed, Send
from zephyr.client.operations import Operations

NODE = {"x-zephyr-coordinator": "n1"}
DONE = Response(204, NODE, b"")
LOST = object()


def play(steps, *responses):
    """Give each request the next response. Return the result, and the requests as text."""
    left, sent, result = list(responses), [], None
    try:
        while True:
            step, result = steps.send(result), None
            if isinstance(step, Send):
                request, result = step.request, left.pop(0)
                sent.append(" ".join([request.method, request.target, *request.headers.get("If-Match", "").split()]))
                result = Failed(step.url, TimeoutError(), was_sent=True) if result is LOST else result
    except StopIteration as end:
        return end.value, sent


def client(**options):
    return Operations("127.0.0.1:1", token="", **options)


def report(text):
    return Response(200, NODE, b'{"existed": %b}' % text)


@pytest.mark.parametrize(("text", "existed"), [(b"true", True), (b"false", False)])
def test_a_removal_is_one_request(text, existed):
    assert play(client().remove("k"), report(text)) == (existed, ["DELETE /kv/k?report=true"])


@pytest.mark.parametrize("unknown", [LOST, Response(504, NODE, b""), Response(502, {}, b"")])
def test_a_removal_with_an_unknown_outcome_is_repeated_and_is_true_only_if_it_has_seen_the_value_go(unknown):
    twice = ["DELETE /kv/k?report=true"] * 2
    assert play(client().remove("k"), unknown, report(b"true")) == (True, twice)
    assert play(client().remove("k"), unknown, report(b"false")) == (False, twice)
    assert play(client().remove("k"), unknown, unknown, DONE) == (False, [*twice, "DELETE /kv/k"])


@pytest.mark.parametrize("status", [200, 404])
def test_the_head_before_a_conditional_write_leaves_a_hung_node(monkeypatch, status):
    cluster = ModelCluster(monkeypatch, 3, shuffle=False)
    cluster.read(20)
    cluster.latency_s = lambda node: HUNG if node == 0 else 0.001
    cluster.statuses = dict.fromkeys(range(3), status)
    cluster.run(cluster.client.delete("k", if_match="*"))
    assert cluster.took_s < 1


def test_many_keys_of_another_database_are_one_request():
    rows = Response(200, NODE, b'[{"status": 200, "value": "dg=="}, {"status": 404}]')
    assert play(client(database=1).get_many(["a", "b"]), rows) == ({"a": b"v"}, ["POST /batch?database=1"])


def test_a_bad_parameter_of_a_batch_is_an_error():
    refusal = Response(400, NODE, b'{"type": "urn:zephyr:problem:bad-parameter", "detail": "w: 9 is too high"}')
    with pytest.raises(RejectedError):
        play(client(database=1).delete_many(["a"], w=9), refusal)


def test_a_batch_that_is_too_large_for_a_proxy_is_sent_key_by_key():
    _, sent = play(client(database=1).set_many({"a": "1", "b": "2"}), Response(413, {}, b"<html>"), DONE, DONE)
    assert sent == ["POST /batch?database=1", "PUT /kv/a?database=1", "PUT /kv/b?database=1"]
