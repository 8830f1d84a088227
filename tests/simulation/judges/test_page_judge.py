"""The page during maintenance and in a partition, and the judge that reads it in every simulation."""

import pytest

from tests.support.simulation.cluster import gossip_seeds, start_cluster
from zephyr.chaos.sim.judges import page_judge
from zephyr.chaos.sim.judges.page_judge import LASTED_S, TICK_S, PageJudge, screen_of
from zephyr.chaos.sim.operations.search import play_one
from zephyr.chaos.sim.operations.steps import parse_sequence
from zephyr.chaos.sim.world.admin import collected
from zephyr.chaos.sim.world.machines import MachineSimulation
from zephyr.diagnosis import findings
from zephyr.diagnosis.catalogue import KINDS
from zephyr.diagnosis.outlook import Outlook
from zephyr.diagnosis.survey import Survey
from zephyr.protocol.events import EvictionRequested, StopRequested
from zephyr.protocol.model import WriteRequest

pytestmark = pytest.mark.timeout(3600)

SAVING = {"state_dir": "/state", "shutdown_delay": 0.3, "restart_grace": 20.0}
JUDGED_S = LASTED_S + 2


def screen(cluster, host="n1"):
    return screen_of(host, collected(cluster, host))


def saving_cluster(size, **settings):
    cluster = start_cluster(size, kind=MachineSimulation, **SAVING | settings)
    assert cluster.ask("n1", WriteRequest(b"key", b"value", quorum="all")).failure is None
    return cluster


def exit_of(cluster, *hosts):
    cluster.until(lambda: all(cluster.nodes[host].stopped for host in hosts), poll_s=0.1)
    for host in hosts:
        cluster.crash(host)


def stop(cluster, host):
    cluster.leave(host)
    exit_of(cluster, host)


def one_of_three_back(cluster):
    cluster.order("n1", StopRequested())
    exit_of(cluster, "n1", "n2", "n3")
    cluster.start("n1")


def stop_and_crash(cluster):
    stop(cluster, "n3")
    cluster.wait(1)
    cluster.restart("n2")
    cluster.until(lambda: cluster.is_serving(["n1", "n2"]), poll_s=0.1)


def judged(play):
    cluster = saving_cluster(3)
    judge = PageJudge(cluster)
    play(cluster)
    cluster.wait(JUDGED_S)
    assert judge.look_count
    return cluster, judge.failure


def test_with_one_of_three_nodes_back_the_lead_says_which_ones_requests_wait_for():
    cluster, failure = judged(one_of_three_back)
    assert str(screen(cluster)) == "critical: Requests fail until n2 or n3 is started"
    assert ([found["code"] for found in screen(cluster).findings], failure) == (["node-restarting"], "")


@pytest.mark.nightly
def test_a_stopped_node_is_counted_and_named_after_another_has_crashed_and_returned():
    cluster, failure = judged(stop_and_crash)
    for host in ("n1", "n2"):
        shown = screen(cluster, host)
        assert str(shown) == "warning: n3 was stopped, and has not come back"
        assert (shown.overview["nodes_up"], shown.overview["nodes_total"], failure) == (2, 3, "")


@pytest.mark.nightly
def test_the_judge_changes_nothing():
    plain = saving_cluster(3)
    one_of_three_back(plain)
    plain.wait(JUDGED_S)
    assert judged(one_of_three_back)[0].log == plain.log


@pytest.mark.nightly
def test_a_peer_that_a_node_has_never_reached_counts_against_its_requests():
    cluster = start_cluster(4)
    cluster.cuts["n1", "n3"] = True
    cluster.restart("n1")
    cluster.wait(10)
    cluster.crash("n2")
    judge = PageJudge(cluster)
    cluster.wait(LASTED_S + 1.5)
    assert (judge.look_count, judge.failure) == (1, "")


def ignore_outages(monkeypatch):
    monkeypatch.setattr(findings, "with_outage", lambda _survey, found, _outlook: found)


def forget_stops(monkeypatch):
    monkeypatch.setattr(Survey, "_recall_stops", lambda _survey: None)


def accept_too_few_nodes(monkeypatch):
    forget_stops(monkeypatch)
    monkeypatch.setitem(KINDS, "too-few-nodes", KINDS["too-few-nodes"]._replace(severity="info"))


def keep_assurances(monkeypatch):
    monkeypatch.setattr(page_judge, "request_outlook", lambda _survey: Outlook("work", "Requests work."))


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("rule", "bug", "play"),
    [
        ("reassuring", keep_assurances, one_of_three_back),
        ("symptom-first", ignore_outages, one_of_three_back),
        ("green", accept_too_few_nodes, stop_and_crash),
        ("forgotten", forget_stops, stop_and_crash),
    ],
)
def test_the_judge_notices_a_page_that_breaks_a_rule(monkeypatch, rule, bug, play):
    bug(monkeypatch)
    assert judged(play)[1].startswith(f"{rule}: ")


@pytest.mark.parametrize("doubts", [False, True])
def test_the_judge_counts_a_doubt_of_requests_that_work(monkeypatch, doubts):
    if doubts:
        monkeypatch.setattr(page_judge, "request_outlook", lambda _survey: Outlook("may-fail", "Who knows."))
    cluster = start_cluster(3)
    judge = PageJudge(cluster)
    cluster.wait(JUDGED_S)
    assert (judge.look_count, judge.needless_warning_count, judge.failure) == (1, doubts, "")


def evict(cluster):
    assert not cluster.node("n2").eviction_refusal_reason("n4")
    cluster.order("n2", EvictionRequested("n4"))


ENDS = {
    "return": lambda cluster: cluster.start("n4"),
    "replacement": lambda cluster: cluster.start("n5"),
    "eviction": evict,
    "drain": lambda cluster: cluster.drain("n4", by="n2"),
    "age": lambda cluster: cluster.wait(20),
}


@pytest.mark.nightly
@pytest.mark.parametrize("end", ENDS)
def test_a_node_that_has_saved_is_expected_after_its_grace_until(end):
    cluster = saving_cluster(4, restart_grace=2.0, tombstone_grace=25.0)
    stop(cluster, "n4")
    cluster.wait(8)
    assert str(screen(cluster)) == "degraded: Healed, but 1 of 4 nodes is down"
    assert screen(cluster).lead["next_step"].startswith("Start n4 again")
    ENDS[end](cluster)
    cluster.wait(5)
    assert screen(cluster).overview["status"] == "healthy"


@pytest.mark.nightly
def test_the_judge_stops_expecting_a_node_whose_replacement_joins_between_two_ticks():
    cluster = saving_cluster(4, restart_grace=2.0, tombstone_grace=25.0, etcd=(), join=gossip_seeds(4))
    first_tick_s, judge = cluster.now_s + TICK_S, PageJudge(cluster)
    stop(cluster, "n4")
    cluster.run_until(first_tick_s + 16 * TICK_S + 0.01)
    cluster.start("n5")
    cluster.wait(TICK_S - 0.02)
    assert "n5" in cluster.node("n5").view.owners
    cluster.wait(JUDGED_S)
    assert (screen(cluster).overview["status"], judge.failure) == ("healthy", "")


@pytest.mark.nightly
def test_the_judge_stops_expecting_a_node_whose_replacement_had_to_wait_for_its_place():
    assert play_one(parse_sequence("4 term:n3 add kill:n2 pause:n4@switch")).failure == ""


@pytest.mark.nightly
def test_a_node_that_was_drained_before_its_stop_is_not_expected():
    cluster = saving_cluster(4)
    cluster.drain("n4", by="n1")
    cluster.wait(3)
    stop(cluster, "n4")
    cluster.drain("n4", by="n1", is_drained=False)
    cluster.wait(3)
    assert str(screen(cluster)) == "healthy: All 3 nodes are serving"


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("settings", "without_etcd"),
    [({}, ("n1", "n2", "n3")), ({"etcd": (), "join": gossip_seeds(5)}, ()), ({}, ("n4", "n5"))],
    ids=["minority-has-etcd", "no-etcd", "majority-has-etcd"],
)
def test_only_the_side_that_takes_no_writes_says_that_it_is_outvoted(settings, without_etcd):
    cluster = start_cluster(5, kind=MachineSimulation, **settings)
    cluster.wait(5)
    cluster.split("n4", "n5")
    cluster.cut_etcd(*without_etcd)
    for _ in range(2):
        cluster.wait(30)
        for host, others in (("n1", []), ("n4", ["n1", "n2", "n3"])):
            warned = sorted(member for found in screen(cluster, host).findings for member in found["may_take_writes"])
            assert warned == others, screen(cluster, host).findings
    writes = [WriteRequest(b"key-%d" % number, b"value") for number in range(10)]
    assert [any(cluster.ask(host, it).failure is None for it in writes) for host in ("n1", "n4")] == [True, False]
