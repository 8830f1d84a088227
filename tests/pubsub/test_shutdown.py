"""What a node tells its peers before it leaves."""

from unittest.mock import Mock

from zephyr.protocol.operations.pubsub import Farewell
from zephyr.pubsub.shutdown import PubSubShutdown


def test_a_node_without_a_ring_says_farewell_too_so_that_its_peers_keep_their_subscribers():
    peers = Mock(own_id="n1", has_ring=False, epochs={"n2": 1})
    outbox = Mock(has_open_requests=False, is_sending_to=lambda _node_id: False)
    shutdown = PubSubShutdown(peers, Mock(), outbox, Mock(is_delivering=False, recent_heads=lambda _now_s: ()))
    assert not shutdown.finish(0.0, 60.0, 0.0)
    node_id, message, _, on_answered = peers.call.call_args.args
    assert (node_id, type(message)) == ("n2", Farewell)
    on_answered(None, None)
    shutdown.poll(0.1)
    assert shutdown.finish(0.0, 60.0, 0.1)
