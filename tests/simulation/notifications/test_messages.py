"""A subscriber gets each message or is disconnected, whatever happens to the nodes."""

from collections import Counter
from dataclasses import replace
from unittest.mock import patch

import pytest

from tests.support.simulation.directed import colour_of
from tests.support.simulation.messages import messaging_cluster, publish, subscribe
from zephyr.chaos.checks.messages import NOTICED_WITHIN_S, Subscription, check_messages
from zephyr.chaos.sim.scenarios import message_scenarios
from zephyr.chaos.sim.scenarios.message_scenarios import MessagesRun
from zephyr.protocol.model import Failure, PublishRequest, SubscriberCountRequest, SubscribeRequest
from zephyr.protocol.pubsub import CHANNEL, PATTERN
from zephyr.pubsub.deliveries import RECEIVER_WORK
from zephyr.pubsub.inbox import Inbox
from zephyr.pubsub.loss_detector import MessageLossDetector
from zephyr.pubsub.shutdown import PubSubShutdown
from zephyr.pubsub.subscribers import Subscribers
from zephyr.resources.slices import SLICE_WORK

RECEIVE = Inbox.receive


@pytest.fixture
def cluster():
    return messaging_cluster()


def test_without_subscribers_an_idle_node_sends_nothing_and_a_busy_one_asks_once_a_second(cluster):
    assert cluster.calls == 0
    subscribe(cluster, "n1")
    cluster.node("n1").hub.subscribers.remove(1, CHANNEL, b"news")
    cluster.wait(4)
    cluster.calls = 0
    cluster.wait(2)
    assert cluster.calls == 0
    for _ in range(290):
        assert publish(cluster, "n2", b"text") == 0
        cluster.wait(0.01)
    assert cluster.calls == 3 * 2
    began_s = cluster.now_s
    subscribe(cluster, "n1")
    assert cluster.now_s < began_s + 0.05
    assert (publish(cluster, "n2", b"first"), cluster.heard) == (1, [b"first"])


def test_a_subscription_waits_for_a_publisher_that_sleeps_and_cannot_be_woken(cluster):
    publish(cluster, "n2", b"nobody")
    cluster.cut("n2", "n1")
    subscribe(cluster, "n1")
    assert publish(cluster, "n2", b"late") == 0
    cluster.cuts.clear()
    cluster.wait(1)
    assert cluster.heard == [b"late"]


def test_a_lost_answer_repeats_no_message_and_disconnects_nobody(cluster):
    subscribe(cluster, "n1")
    cluster.cuts["n1", "n2"] = True
    assert [publish(cluster, "n2", text) for text in (b"a", b"b")] == [0, 0]
    cluster.wait(1)
    cluster.cuts.clear()
    cluster.wait(6)
    assert cluster.heard == [b"a", b"b"]


def test_a_third_node_reveals_the_last_message_of_a_node_that_is_out_of_reach(cluster):
    cluster.cut("n2", "n1")
    subscribe(cluster, "n1")
    cluster.wait(4)
    assert subscribe(cluster, "n1") is None
    cluster.wait(8)
    assert cluster.heard == ["n2 does not answer"]
    assert publish(cluster, "n2", b"last") == 0
    cluster.wait(3)
    assert cluster.heard[1].endswith("has not arrived")
    subscribe(cluster, "n1")
    cluster.wait(6)
    cluster.cuts.clear()
    cluster.wait(1)
    assert (publish(cluster, "n2", b"next"), cluster.heard[2:]) == (1, [b"next"])


def test_a_node_that_is_cut_off_disconnects_its_subscribers_and_serves_no_new_ones(cluster):
    subscribe(cluster, "n1")
    subscribe(cluster, "n2")
    assert cluster.ask("n3", SubscriberCountRequest(CHANNEL, b"n*")).replies == {b"news": 2}
    cluster.tcp_stalled["n1"] = True
    assert cluster.ask("n3", SubscriberCountRequest(CHANNEL, None, (b"news",))).replies == {b"news": 1}
    cluster.wait(2.1)
    assert sorted(cluster.heard) == ["n1 does not answer", "this node cannot reach a majority of the members"]
    assert (subscribe(cluster, "n1"), publish(cluster, "n1", b"")) == (Failure.UNAVAILABLE, Failure.UNKNOWN)
    assert (subscribe(cluster, "n2"), publish(cluster, "n3", b"")) == (None, 1)


def test_messages_for_a_silent_node_have_a_bound_and_their_loss_is_noticed(cluster):
    subscribe(cluster, "n1")
    cluster.cuts["n2", "n1"] = True
    for _ in range(9):
        assert publish(cluster, "n2", bytes(1 << 20)) == 0
    cluster.cuts.clear()
    cluster.wait(0.6)
    assert cluster.heard == ["messages of n2 are lost"]
    cluster.cut("n2", "n1", "n3")
    results = [cluster.submit("n2", PublishRequest([(CHANNEL, b"news", bytes(1 << 20))])) for _ in range(8)]
    assert [getattr(result, "failure", None) for result in results] == [*[None] * 7, Failure.OVERLOADED]


def test_many_subscribers_get_a_burst_over_several_turns(cluster):
    turns = Counter()
    cluster.tell_subscribers = lambda effect: turns.update({(cluster.now_s, effect.subscribers[0]): 1000})
    for node_id, first in (("n1", 0), ("n2", 1000)):
        request = SubscribeRequest(first, CHANNEL, (b"news",))
        cluster.ask(node_id, request)
        for number in range(first, first + 1000):
            assert cluster.ask(node_id, SubscribeRequest(number, CHANNEL, (b"news",))).existed
    assert cluster.ask("n2", PublishRequest([(CHANNEL, b"news", b"")] * 50)).replies == [2000] * 50
    assert turns.total() == 100_000
    assert max(turns.values()) <= SLICE_WORK // RECEIVER_WORK + 1000


def test_a_node_without_a_ring_takes_no_subscriber_and_counts_only_its_own(cluster):
    cluster.cut_from_etcd["n4"] = True
    cluster.start("n4")
    assert (subscribe(cluster, "n4"), publish(cluster, "n4", b"")) == (Failure.UNAVAILABLE, Failure.UNAVAILABLE)
    assert cluster.ask("n4", SubscriberCountRequest(CHANNEL, b"*")).failure is Failure.UNAVAILABLE
    assert cluster.ask("n4", SubscriberCountRequest(CHANNEL, b"*", is_local=True)).replies == {}


@pytest.mark.nightly
@pytest.mark.parametrize("seed", [10, 14, 19, 24])
def test_random_runs_are_green(seed):
    assert {verdict.colour for verdict in MessagesRun(seed).run().verdicts} == {"green"}


@pytest.mark.nightly
def test_clients_are_served_after_faults_that_blocked_most_of_a_run():
    report = MessagesRun(2701030017).run()
    assert (report.red, report.is_served) == ([], True)


def takes_any_messages_for_the_next(inbox, request, now_s):
    inbox._heads[request.stream] = request.first - 1, now_s
    return RECEIVE(inbox, request, now_s)


class DirectedRun(MessagesRun):
    """Three nodes, and a subscriber of all channels at n1. The test publishes at n2, and makes the faults."""

    def __init__(self):
        super().__init__(0, nodes=3)
        cluster = self.simulation
        cluster.settings = replace(cluster.settings, shutdown_delay=0.0)
        cluster.start_nodes(*self.ids)
        cluster.wait(4)
        cluster.until(lambda: cluster.ask("n1", SubscribeRequest(0, PATTERN, (b"*",))).existed)
        self.subscription = Subscription("n1", message_scenarios.CHANNELS, cluster.now_s)
        self.subscriptions[0] = self.subscription, cluster.nodes["n1"]
        self.publisher = cluster.nodes["n2"]
        cluster.wait(0.5)

    def publish(self):
        sent = self._new_message(self.publisher)
        self._complete([sent], self.simulation.ask("n2", PublishRequest([(CHANNEL, sent.channel, sent.name.encode())])))

    def verdicts_after(self, play):
        play(self, self.simulation)
        self.simulation.wait(NOTICED_WITHIN_S)
        return check_messages([*self.messages.values()], [self.subscription], [], is_healthy=self.is_healthy)


def an_answer_is_lost(run, cluster):
    run.is_healthy = False
    cluster.cuts["n1", "n2"] = True
    run.publish()
    cluster.heal()


def the_publisher_dies_before_its_message_arrives(run, cluster):
    run.is_healthy = False
    cluster.cut("n1", "n2")
    run.publish()
    cluster.crash("n2")


def the_publisher_leaves(run, cluster):
    run.publish()
    cluster.leave("n2")


def the_publisher_leaves_during_a_slow_script(run, cluster):
    sent = run._new_message(run.publisher)
    with patch.multiple(message_scenarios, SLOW_SHARE=1.0, SLOW_S=2.5):
        run._run_script(run.publisher, sent, go_on=lambda: None)
        cluster.wait(0.1)
    sent.is_owed = run._holders(sent.name.encode()) > 0
    cluster.leave("n2")


MUTANTS = {
    "without numbers": ((Inbox, "receive", takes_any_messages_for_the_next), "at most once", an_answer_is_lost),
    "without disconnections": (
        (Subscribers, "missed", lambda *_: None), "no silent loss", the_publisher_dies_before_its_message_arrives,
    ),
    "without farewells": ((MessageLossDetector, "take_farewell", lambda *_: None), "undisturbed", the_publisher_leaves),
    "an early farewell": (
        (PubSubShutdown, "_is_settled", lambda _: True), "no silent loss", the_publisher_leaves_during_a_slow_script,
    ),
}  # fmt: skip


@pytest.mark.nightly(but=["without disconnections"])
@pytest.mark.parametrize(("mutant", "check", "play"), MUTANTS.values(), ids=MUTANTS)
def test_a_mutant_is_red(monkeypatch, mutant, check, play):
    assert colour_of(check, DirectedRun().verdicts_after(play)) == "green"
    monkeypatch.setattr(*mutant)
    assert colour_of(check, DirectedRun().verdicts_after(play)) == "red"


@pytest.mark.nightly
def test_a_random_run_in_which_all_scripts_are_slow_is_green(monkeypatch):
    monkeypatch.setattr("zephyr.chaos.sim.scenarios.message_scenarios.SLOW_SHARE", 1.0)
    assert not MessagesRun(30).run().red
