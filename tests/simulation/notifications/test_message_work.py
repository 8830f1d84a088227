"""Patterns, messages and questions about subscribers take a bounded share of each turn."""

from collections import Counter, defaultdict

import pytest

from tests.support.simulation.messages import TappedSimulation, messaging_cluster
from zephyr.protocol.events import DropSubscribers
from zephyr.protocol.model import Failure, PublishRequest, SubscriberCountRequest, SubscribeRequest
from zephyr.protocol.peer import Operation
from zephyr.protocol.pubsub import CHANNEL, LOST, PATTERN
from zephyr.redis.globs import Glob
from zephyr.resources import scheduler
from zephyr.resources.slices import SLICE_WORK

LONG = b"a" * 1024
COSTLY = tuple(b"*" + b"?" * 500 + b"%d*" % number for number in range(125))
"""With `LONG`, one message takes three turns."""
TURN_S = 0.005
anywhere = pytest.mark.parametrize("publisher", ["n1", "n2"], ids=["from a peer", "from its own node"])


class MeteredSimulation(TappedSimulation):
    """A turn that has used up its work takes `TURN_S`. Tests are counted and look only at the end of a pattern."""

    def __init__(self, seed, *, settings):
        super().__init__(seed, settings=settings)
        self.work = Counter()
        self.got, self.dropped = defaultdict(list), {}
        self.tell_subscribers = self._tell

    def meter(self, monkeypatch):
        def counted_test(glob, name):
            self.work[self.turn()] += glob.test_work(len(name))
            glob._matcher = glob._matcher or True
            return glob.pattern == b"*" or name.endswith(glob.pattern.strip(b"*?"))

        monkeypatch.setattr(scheduler, "REST_S", TURN_S / 2)
        monkeypatch.setattr(Glob, "matches", counted_test)

    def turn(self):
        return self.node("n2").context.scheduler.turn

    def _tell(self, effect):
        for subscriber in effect.subscribers:
            assert subscriber not in self.dropped
            if isinstance(effect, DropSubscribers):
                self.dropped[subscriber] = effect.reason
            else:
                self.got[subscriber].append(effect.text)

    def add(self, node_id, subscriber, kind, *names):
        while not (outcome := self.ask(node_id, SubscribeRequest(subscriber, kind, names))).existed:
            assert outcome.failure is None


@pytest.fixture
def cluster(monkeypatch):
    cluster = messaging_cluster(kind=MeteredSimulation)
    cluster.meter(monkeypatch)
    return cluster


def numbered(count, channel=LONG):
    return [(CHANNEL, channel, b"%d" % number) for number in range(count)]


def texts(posts):
    return [text for _, _, text in posts]


def test_subscribing_builds_no_pattern(cluster):
    cluster.add("n2", 1, PATTERN, *COSTLY)
    assert {glob._matcher for glob in cluster.node("n2").hub.subscribers.patterns.globs.values()} == {None}


@pytest.mark.nightly
@anywhere
@pytest.mark.parametrize("patterns", [COSTLY, [b"*:%d" % number for number in range(10_000)]], ids=["long", "many"])
def test_failed_tests_are_charged_and_all_messages_arrive_in_order_with_their_counts(cluster, publisher, patterns):
    cluster.add("n2", 1, PATTERN, *patterns, b"*a")
    cluster.add("n2", 1, CHANNEL, LONG)
    cluster.add("n3", 2, CHANNEL, LONG)
    posts = numbered(30)
    assert cluster.ask(publisher, PublishRequest(posts)).replies == [3] * len(posts)
    assert cluster.got == {1: [text for text in texts(posts) for _ in range(2)], 2: texts(posts)}
    assert cluster.work.total() > 3 * SLICE_WORK
    assert max(cluster.work.values()) < 1.05 * SLICE_WORK
    cluster.wait(8)
    assert not cluster.dropped


def test_the_copies_of_a_long_message_are_charged(cluster):
    cluster.add("n2", 1, PATTERN, *[b"*" * stars + b"a" for stars in range(1, 100)])
    copies = Counter()
    cluster.tell_subscribers = lambda _effect: copies.update([cluster.turn()])
    assert cluster.ask("n1", PublishRequest([(CHANNEL, b"a", bytes(1 << 20))])).replies == [99]
    assert max(copies.values()) << 20 < SLICE_WORK


def test_the_streams_of_all_nodes_share_the_turns_and_keep_their_order(cluster):
    cluster.add("n2", 1, PATTERN, *COSTLY, b"*a")
    streams = {node_id: [(CHANNEL, LONG, node_id.encode() + b"%d" % n) for n in range(9)] for node_id in cluster.nodes}
    for node_id, posts in streams.items():
        cluster.submit(node_id, PublishRequest(posts))
    cluster.wait(8)
    for node_id, posts in streams.items():
        assert [text for text in cluster.got[1] if text.startswith(node_id.encode())] == texts(posts)
    assert max(cluster.work.values()) < 1.05 * SLICE_WORK
    assert not cluster.dropped


@pytest.mark.parametrize("delay_s", [0, 0.15, 0.3, 0.45])
def test_a_call_that_is_repeated_during_its_message_delivers_nothing_twice(cluster, monkeypatch, delay_s):
    """The message takes 1.4 s. That outlasts its call, but not the time after which it would count as missed."""
    cluster.add("n2", 1, PATTERN, *COSTLY, b"*a")
    cluster.wait(delay_s)
    monkeypatch.setattr(scheduler, "REST_S", 0.04)
    posts = []
    cluster.drops = lambda _host, call: (call.operation, call.node_id) == (Operation.POSTS, "n2") and posts.append(call)
    cluster.submit("n1", PublishRequest(numbered(1)))
    cluster.wait(8)
    assert len(posts) > 1
    assert (cluster.got, cluster.dropped) == ({1: [b"0"]}, {})


@pytest.mark.nightly(but=["from a peer"])
@anywhere
def test_a_node_that_cannot_keep_up_disconnects_only_the_owner_of_the_costly_patterns(cluster, publisher):
    cluster.add("n2", 1, PATTERN, *COSTLY, b"*a")
    cluster.add("n2", 2, PATTERN, b"*a")
    cluster.add("n2", 3, CHANNEL, LONG)
    cluster.add("n3", 4, CHANNEL, LONG)
    posts = numbered(512)
    assert cluster.ask(publisher, PublishRequest(posts)).failure is None
    cluster.wait(6)
    assert cluster.dropped == {1: "their patterns take too long to match"}
    assert [cluster.got[number] for number in (2, 3, 4)] == [texts(posts)] * 3
    assert cluster.got[1] == texts(posts)[: len(cluster.got[1])]


def test_a_loss_behind_a_slow_message_is_reported_after_it(cluster):
    cluster.add("n2", 1, PATTERN, *COSTLY, b"*a")
    cluster.ask("n1", PublishRequest([*numbered(1), (LOST, b"", b"")], is_owed=True))
    assert (cluster.got, [*cluster.dropped]) == ({1: [b"0"]}, [1])


def test_a_pattern_that_ends_during_a_message_does_not_get_it(cluster):
    cluster.add("n2", 1, PATTERN, *COSTLY, b"*a")
    request_id = cluster.submit("n2", PublishRequest(numbered(1)))
    cluster.node("n2").hub.subscribers.remove(1, PATTERN, b"*a")
    cluster.wait(1)
    assert (cluster.outcomes[request_id].replies, cluster.got) == ([0], {})


@pytest.mark.nightly
@anywhere
def test_a_question_about_many_long_names_takes_several_turns(cluster, publisher):
    names = [b"%1000d" % number for number in range(1000)]
    cluster.add("n2", 1, CHANNEL, *names)
    question = SubscriberCountRequest(CHANNEL, b"*" + b"?" * 500 + b"99*")
    assert cluster.ask(publisher, question).replies == dict.fromkeys(names[99::100], 1)
    assert max(cluster.work.values()) < 1.05 * SLICE_WORK


@pytest.mark.nightly
@anywhere
def test_a_question_that_takes_too_long_fails_and_leaves_no_node_out(cluster, publisher, monkeypatch):
    cluster.add("n2", 1, CHANNEL, *[b"%1000d" % number for number in range(1000)])
    monkeypatch.setattr(scheduler, "REST_S", 0.1)
    outcome = cluster.ask(publisher, SubscriberCountRequest(CHANNEL, COSTLY[0]))
    assert (outcome.failure, "too long" in outcome.detail) == (Failure.OVERLOADED, True)
