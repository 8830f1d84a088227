"""A node takes each message of a peer once, and notices a gap."""

from unittest.mock import Mock

import pytest

from zephyr.protocol.operations.pubsub import PassPublications
from zephyr.protocol.pubsub import CHANNEL
from zephyr.pubsub.inbox import Inbox


@pytest.mark.parametrize(("number", "deliveries_made", "has_missed"), [(1, 1, False), (2, 2, False), (3, 2, True)])
def test_a_repeated_message_is_dropped_and_a_gap_disconnects(number, deliveries_made, has_missed):
    subscribers, deliveries = Mock(count=1), Mock()
    inbox = Inbox(Mock(), subscribers, deliveries, 0.0)
    for first in (1, number):
        inbox.receive(PassPublications("n2", "stream", first, 0, ((CHANNEL, b"news", b"text"),)), 1.0)
    assert (deliveries.deliver.call_count, subscribers.missed.called) == (deliveries_made, has_missed)
