"""The data plane of `Node` as the architecture page of earlier releases describes it."""

from tests.support.simulation.membership import empty_cluster
from zephyr.protocol.events import CompleteRequest
from zephyr.protocol.model import Failure, ReadRequest, UpdateRequest, WriteRequest
from zephyr.replication.requests import Pending
from zephyr.ring.slots import key_slot
from zephyr.store.record import record_value


def test_requests_run_through_the_former_methods():
    cluster = empty_cluster()
    cluster.start_nodes("n1", "n2")
    cluster.wait(4)
    node, peer = map(cluster.node, cluster.node("n1").live_owners(key_slot(b"key")))
    now = cluster.instant()

    def finish(pending):
        assert isinstance(pending, Pending)
        effects = pending.effects
        while not isinstance(effect := effects.pop(0), CompleteRequest):
            answer = peer.serve_peer(effect.operation, effect.arguments, effect.ring_version, now)
            effects += node.peer_replied(effect.call_id, *answer, now)
        assert (effect.request_id, effect.outcome.failure) == (pending.request_id, None)
        return effect.outcome

    finish(node.begin_write(WriteRequest(b"key", b"1"), now))
    finish(node.begin_write(WriteRequest(b"key", b"2", quorum="1"), now))
    finish(node.begin_update(UpdateRequest(b"key", "increment", step=3), now))
    assert record_value(finish(node.begin_read(ReadRequest(b"key"), now)).record) == b"5"
    assert record_value(node.begin_read(ReadRequest(b"key", "1"), now).record) == b"5"
    [call] = node.begin_read(ReadRequest(b"key"), now).effects
    [end] = node.peer_failed(call.call_id, "refused", now, sent=False)
    assert end.outcome.failure is Failure.UNAVAILABLE
