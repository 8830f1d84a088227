"""The watermark of change streams, rule by rule (`zephyr.tracking.streams`), and what the streams cost a cluster."""

from functools import partial
from itertools import product
from math import inf

import pytest
from msgspec.structs import replace

from zephyr.api.http.changes import GATHER_S
from zephyr.chaos.checks.near_caches import check_watermarks
from zephyr.chaos.sim.clients.hidden_writes import EPISODES, JOURNAL, SLOW_S, hide_write
from zephyr.chaos.sim.scenarios.tracking_scenarios import TrackingRun
from zephyr.protocol.model import NO_RING, TrackRequest, WriteRequest
from zephyr.protocol.peer import Operation
from zephyr.replication.repair.merkle import TreeWalk
from zephyr.store import journal
from zephyr.tracking.feeds import SILENCE_S
from zephyr.tracking.follower import JournalFollower
from zephyr.tracking.streams import HEARTBEAT_S

KEY = b"key/1"
PEERS = ("n2", "n3")


class StreamRun(TrackingRun):
    """Calm nodes, and one stream at n1. The test makes each read and write."""

    def __init__(self, nodes=3):
        super().__init__(0, nodes=nodes)
        cluster = self.cluster = self.simulation
        cluster.tick_etcd(0.5, 60)
        cluster.start_nodes(*self.ids)
        cluster.until(lambda: cluster.is_serving(self.ids))
        self.tracker = cluster.node("n1").tracker
        self.client = self._open_stream(cluster.nodes["n1"])
        cluster.until(lambda: self.client.watermark_s > -inf)

    def read(self, node_id="n1"):
        self._read_through(self.client, self.cluster.nodes[node_id], KEY)

    def write(self, node_id="n2", key=KEY):
        change, value = self._new_write(key)
        acknowledge = partial(self._acknowledge, change)
        self.cluster.submit_then(self.cluster.nodes[node_id], WriteRequest(key, value), acknowledge)
        return change

    def keep_copy(self, node_id="n2"):
        self.read(node_id)
        self.cluster.until(lambda: KEY in self.client.copies, within_s=1)

    def write_past_n1(self):
        for peer in PEERS:
            self.cluster.hinder(peer, "n1", KEY, inf)
        self.write()

    def colour_once_the_watermark_has_passed(self):
        self.cluster.until(lambda: self.changes and self.client.watermark_s > self.changes[-1].acknowledged_s)
        return check_watermarks(self.stream_copies, self.changes, evicts=False).colour


@pytest.fixture
def run(monkeypatch):
    monkeypatch.setattr(TreeWalk, "_compare", lambda *_, **__: None)  # Anti-entropy could reveal a hidden write.
    return StreamRun()


@pytest.mark.nightly(but=["straddle"])
@pytest.mark.parametrize("episode", EPISODES)
def test_no_copy_survives_the_watermark_of_a_hidden_write(run, episode):
    cluster = run.cluster
    for node_id, tenths in product(run.ids, range(0, 30, 5)):  # An idle owner would store its own write last.
        cluster.at(cluster.now_s + tenths / 10, cluster.submit, node_id, WriteRequest(node_id.encode(), b""))
    hide_write(cluster, run._rng, "n1", KEY, episode=episode, read=run.read, write_at=run.write)
    colour = run.colour_once_the_watermark_has_passed()
    assert colour == "green" if run.stream_copies else episode == "slow answers"


def test_the_watermark_waits_for_the_slowest_journal_and_counts_from_its_question(run):
    run.keep_copy()
    for peer in PEERS:
        run.cluster.hinder("n1", peer, JOURNAL, SLOW_S, "answers")
    run.cluster.wait(2 * HEARTBEAT_S)
    run.write_past_n1()
    assert run.colour_once_the_watermark_has_passed() == "green"


def test_the_watermark_waits_for_the_last_page_of_a_journal(run, monkeypatch):
    monkeypatch.setattr(journal, "CHUNK_BYTES_USUAL", 1)
    monkeypatch.setattr(journal, "PAGE_BYTES_USUAL", 1)
    run.keep_copy()
    for peer in PEERS:
        run.cluster.hinder("n1", peer, JOURNAL, 0.2)
    for number in range(5):
        run.write(key=b"other/%d" % number)
    run.write_past_n1()
    assert run.colour_once_the_watermark_has_passed() == "green"


def test_lines_that_were_lost_cause_a_reset_before_the_watermark_moves_on(run):
    cluster = run.cluster
    for peer in PEERS:
        cluster.hinder("n1", peer, JOURNAL, inf)
    cluster.wait(SILENCE_S + 1)
    run.keep_copy()
    cluster.until(lambda: not run.client.copies)  # The next of the repeated resets is now far off.
    run.keep_copy()
    run.write_past_n1()
    cluster.wait(0.1)
    for peer in PEERS:
        cluster.node(peer).store.journal.close()
    cluster._delays = {way: delays for way, delays in cluster._delays.items() if way[0] != "n1"}
    assert run.colour_once_the_watermark_has_passed() == "green"


def test_a_flush_causes_a_reset_before_the_watermark_passes_it(run):
    run.write()
    run.cluster.wait(0.1)
    run.keep_copy()
    run._flush()
    run.cluster.until(lambda: run.changes[-1].kind == "flush")
    assert run.colour_once_the_watermark_has_passed() == "green"


@pytest.mark.parametrize(
    ("node_ids", "fields"), [({"n3"}, {"ring_version": NO_RING}), ({"n1", *PEERS}, {"is_confirmed": False})],
    ids=["older-ring", "unconfirmed"],
)  # fmt: skip
def test_the_watermark_stands_still_unless_all_members_share_a_confirmed_ring(run, monkeypatch, node_ids, fields):
    original = JournalFollower._take

    def take(follower, feed, asked_s, answer, now):
        original(follower, feed, asked_s, replace(answer, **fields) if feed.node_id in node_ids else answer, now)

    monkeypatch.setattr(JournalFollower, "_take", take)
    since_s = run.cluster.now_s
    run.cluster.wait(1.5)
    assert run.client.watermark_s <= since_s


@pytest.mark.smoke
def test_an_event_has_the_highest_version_of_a_key(run):
    for version in (b"2" * 16, b"1" * 16):
        run.tracker._report(KEY, version, False)
    assert [event.changes for event in run.tracker.take_events(run.cluster.instant("n1"))] == [{KEY: b"2" * 16}]


def test_copies_go_before_their_keys_look_cold_to_eviction(run):
    run.keep_copy()
    run.tracker._follower.evicted_s = run.cluster.now_s
    run.cluster.until(lambda: not run.client.copies, within_s=2 * HEARTBEAT_S)
    run.keep_copy()
    run.cluster.wait(2 * HEARTBEAT_S)
    assert KEY in run.client.copies


@pytest.mark.nightly(but=["crash"])
@pytest.mark.parametrize("change", ["crash", "leave", "stop", "restart", "join"])
def test_the_watermark_catches_up_after_the_members_have_changed(change):
    run = StreamRun(4)
    run.cluster.start("n5") if change == "join" else getattr(run.cluster, change)("n3")
    run.cluster.wait(3)
    since_s = run.cluster.now_s
    run.cluster.until(lambda: run.client.watermark_s > since_s, within_s=30)


@pytest.mark.parametrize("writer", ["n1", "n2"])
def test_an_owner_names_a_write_without_waiting_for_a_heartbeat(run, writer):
    for _ in range(3):
        run.keep_copy()
        change = run.write(writer)
        run.cluster.until(lambda: KEY not in run.client.copies)
        assert run.cluster.now_s - change.acknowledged_s < 2 * GATHER_S
        run.cluster.wait(HEARTBEAT_S + 0.1)


def test_streams_ask_each_member_once_for_a_heartbeat_and_redis_clients_keep_their_pace(run, monkeypatch):
    cluster, calls = run.cluster, []

    def send(caller, effect, send=cluster._send):
        calls.append(effect.operation)
        send(caller, effect)

    def questions_in(duration_s):
        calls.clear()
        cluster.wait(duration_s)
        return calls.count(Operation.CHANGES)

    monkeypatch.setattr(cluster, "_send", send)
    assert questions_in(4 * HEARTBEAT_S) == 4 * len(PEERS)
    reader = run.tracker.open(bool)
    cluster.ask("n1", TrackRequest())
    assert questions_in(0.21) == 10
    run.tracker.close(reader)
    run.client.close()
    assert questions_in(1) == 0
    assert cluster.node("n1").store.journal.on_news is None
