"""Node under the simulator: named scenarios, many random seeds, and the same log for the same seed."""

import pytest

from tests.support.simulation.cluster import start_cluster
from tests.support.simulation.membership import ask_slowly
from zephyr.chaos.sim.scenarios.cluster_scenarios import FAULTS_S, SETTINGS, RandomRun, log_digest
from zephyr.chaos.sim.world.simulator import Simulation
from zephyr.membership.proposals import STEP_ASK_S
from zephyr.node.shutdown import HAND_OVER_LOOK_S, LEAVE_LINGER_S
from zephyr.protocol.events import LeaveRequested
from zephyr.protocol.model import Outcome, ReadRequest, WriteRequest

IDS = ["n1", "n2", "n3", "n4", "n5"]


def cluster(seed: int = 1, **changes: object) -> Simulation:
    """Five nodes, registered, with equal rings."""
    simulation = start_cluster(5, seed=seed, wait_s=3, **changes)
    assert_equal_rings(simulation, IDS)
    return simulation


def owners(simulation: Simulation, node_id: str) -> list[str]:
    return list(simulation.node(node_id).view.owners)


def assert_equal_rings(simulation: Simulation, expected: list[str]) -> None:
    for node_id in simulation.nodes:
        assert owners(simulation, node_id) == expected, node_id
    assert len({item.node.view.version for item in simulation.nodes.values()}) == 1


@pytest.mark.nightly
@pytest.mark.parametrize("replicas", [1, 3])
def test_a_value_written_through_any_node_is_read_through_every_node(replicas):
    simulation = cluster(replicas=replicas)
    for writer in IDS:
        key = f"by-{writer}".encode()
        assert ask_slowly(simulation, writer, WriteRequest(key, writer.encode())).failure is None
        for reader in IDS:
            assert ask_slowly(simulation, reader, ReadRequest(key)).record.endswith(writer.encode())


@pytest.mark.nightly
def test_a_killed_node_leaves_every_ring_when_a_majority_has_evicted_it():
    simulation = cluster(evict_after=4.0)
    killed_s = simulation.now_s
    simulation.crash("n2")
    simulation.run_until(killed_s + 4.0)
    assert owners(simulation, "n1") == IDS
    assert not simulation.node("n1").view.members[1].routable
    simulation.run_until(killed_s + 4.0 + 1.5)
    assert_equal_rings(simulation, ["n1", "n3", "n4", "n5"])


@pytest.mark.nightly
def test_a_split_with_etcd_on_both_sides_is_no_duel_of_evictions():
    simulation = cluster(evict_after=2.0)
    before = simulation.node("n1").ring_change_count
    simulation.split("n4", "n5")
    simulation.wait(40)
    assert_equal_rings(simulation, ["n1", "n2", "n3"])
    simulation.cuts.clear()
    simulation.wait(30)
    assert_equal_rings(simulation, IDS)
    assert simulation.node("n1").ring_change_count - before <= 4, "each leaves once and returns once"


@pytest.mark.nightly
def test_with_three_replicas_one_killed_node_fails_no_request():
    simulation = cluster()
    keys = [b"key-%d" % number for number in range(50)]
    for key in keys:
        assert ask_slowly(simulation, "n1", WriteRequest(key, b"v")).failure is None
    simulation.crash("n2")
    for key in keys:
        assert ask_slowly(simulation, "n3", ReadRequest(key)).record is not None
        assert ask_slowly(simulation, "n3", WriteRequest(key, b"w")).failure is None


@pytest.mark.nightly
def test_a_restarted_node_takes_its_id_over_and_keeps_its_place():
    simulation = cluster()
    before = simulation.node("n1").view.version
    simulation.crash("n2")
    simulation.start("n2")
    simulation.wait(3)
    assert_equal_rings(simulation, IDS)
    assert simulation.node("n1").view.version == before


@pytest.mark.nightly
def test_a_calm_cluster_publishes_no_new_view():
    simulation = cluster()
    simulation.wait(5)
    views = {node_id: item.node.view for node_id, item in simulation.nodes.items()}
    simulation.wait(60)
    assert all(item.node.view is views[node_id] for node_id, item in simulation.nodes.items())


@pytest.mark.nightly
def test_an_etcd_outage_changes_no_ring_and_fails_no_request():
    simulation = cluster()
    changes = [item.node.ring_change_count for item in simulation.nodes.values()]
    simulation.switch_etcd(is_up=False)
    for _ in range(10):
        simulation.wait(3)
        assert ask_slowly(simulation, "n1", WriteRequest(b"during", b"v")).failure is None
        assert ask_slowly(simulation, "n4", ReadRequest(b"during")).record is not None
    assert simulation.node("n1").view.etcd.state == "unreachable"
    assert not simulation.node("n1").readiness(), "an etcd that is lost later makes no node unready"
    simulation.switch_etcd(is_up=True)
    simulation.wait(5)
    assert_equal_rings(simulation, IDS)
    assert changes == [item.node.ring_change_count for item in simulation.nodes.values()]
    assert simulation.node("n1").view.etcd.state == "connected"


@pytest.mark.nightly
def test_a_wiped_etcd_changes_no_ring_and_has_all_members_back_within_five_seconds():
    simulation = cluster()
    changes = [item.node.ring_change_count for item in simulation.nodes.values()]
    simulation.switch_etcd(is_up=False)
    simulation.etcd.wipe()
    simulation.etcd_up = True
    simulation.wait(5)
    members = [key for key in simulation.etcd.pairs if b"/members/" in key]
    assert len(members) == len(IDS)
    simulation.wait(1)
    assert_equal_rings(simulation, IDS)
    assert changes == [item.node.ring_change_count for item in simulation.nodes.values()]


@pytest.mark.nightly
def test_a_wipe_that_the_watch_cannot_see_is_found_by_the_check():
    simulation = cluster()
    simulation.etcd.revision, simulation.etcd.pairs, simulation.etcd.leases = 1, {}, {}
    simulation.wait(SETTINGS.lease_ttl / 3 + 5)
    assert sum("note etcd-wiped" in line for line in simulation.log) >= len(IDS)
    assert_equal_rings(simulation, IDS)


@pytest.mark.nightly
def test_when_all_leases_end_while_etcd_is_cut_off_no_ring_changes():
    simulation = cluster()
    changes = {node_id: item.node.ring_change_count for node_id, item in simulation.nodes.items()}
    simulation.tick_etcd(0.5, simulation.now_s + 60)
    simulation.cut_etcd(*IDS)
    simulation.wait(SETTINGS.lease_ttl + 5)
    assert not simulation.etcd.leases
    simulation.cut_from_etcd = {}
    simulation.wait(10)
    assert_equal_rings(simulation, IDS)
    assert {node_id: item.node.ring_change_count for node_id, item in simulation.nodes.items()} == changes


@pytest.mark.nightly
def test_a_member_that_is_dead_is_not_waited_for_after_a_wipe():
    simulation = cluster()
    simulation.crash("n5")
    simulation.switch_etcd(is_up=False)
    simulation.etcd.wipe()
    simulation.etcd_up = True
    simulation.wait(SETTINGS.evict_after + 2)
    assert_equal_rings(simulation, ["n1", "n2", "n3", "n4"])


def test_without_etcd_at_the_start_a_node_says_so_and_is_not_ready():
    simulation = Simulation(1, settings=SETTINGS)
    simulation.etcd_up = False
    simulation.start("n1")
    simulation.run_until(10)
    [reason] = simulation.node("n1").readiness()
    assert "etcd cannot be reached" in reason
    assert sum("note etcd-unreachable" in line for line in simulation.log) == 1, "said once, not at every try"
    simulation.etcd_up = True
    simulation.run_until(15)
    assert not simulation.node("n1").readiness()


@pytest.mark.nightly
def test_a_node_that_leaves_is_out_of_every_ring_at_once_and_stops_by_itself():
    simulation = cluster()
    simulation.order("n3", LeaveRequested(0))
    simulation.wait(0.1)
    for node_id in ("n1", "n2", "n4", "n5"):
        assert owners(simulation, node_id) == ["n1", "n2", "n4", "n5"]
    # Each step may need a second question. The node sees the answers to its farewell at its next look.
    simulation.wait(2 * STEP_ASK_S + HAND_OVER_LOOK_S + LEAVE_LINGER_S)
    assert simulation.nodes["n3"].stopped == "left the cluster"


@pytest.mark.nightly
def test_a_request_through_a_node_with_an_older_ring_waits_for_the_newer_one():
    simulation = cluster(replicas=1)
    simulation.nodes["n1"].etcd_line_s = simulation.now_s + 2.6  # Its watch is late, and it does not compare.
    simulation.node("n1").etcd.mirror.check.due_s = float("inf")
    exchange = simulation.node("n1").exchange
    exchange.ask = lambda _node_id: None  # Nor does it ask its peers.
    simulation.start("n6")
    simulation.wait(2)
    keys = [b"key-%d" % number for number in range(40)]
    for key in keys:
        assert isinstance(simulation.submit("n2", WriteRequest(key, b"v")), Outcome | tuple)
    simulation.wait(0.5)
    assert owners(simulation, "n1") == IDS
    assert owners(simulation, "n2") == [*IDS, "n6"]
    del exchange.ask
    read = [simulation.submit("n1", ReadRequest(key)) for key in keys]
    simulation.wait(3)
    outcomes = [simulation.outcome(item) for item in read]
    assert sum(item.node.coordinator.replica.other_ring_count for item in simulation.nodes.values()) > 0
    assert [item.detail for item in outcomes if item.failure is not None] == []


def test_a_silent_peer_costs_its_requests_a_timeout_and_no_more():
    simulation = cluster(replicas=1)
    for node_id in IDS:
        simulation.cut(node_id, "n2")
    started_s = simulation.now_s
    requests = [simulation.submit("n1", WriteRequest(b"key-%d" % number, b"v")) for number in range(100)]
    simulation.run_until(started_s + SETTINGS.request_timeout + 0.1)
    outcomes = [simulation.outcome(item) for item in requests]
    failed = [item for item in outcomes if item.failure is not None]
    assert 0 < len(failed) < 50
    assert all(item.failure.value == "outcome-unknown" for item in failed)
    assert simulation.node("n1").coordinator.requests.unanswered_count == 0


@pytest.mark.nightly
def test_a_seed_holds_and_gives_the_same_log_to_the_byte():
    first, second = RandomRun(3, 5), RandomRun(3, 5)
    first.run()
    second.run()
    assert len(first.simulation.log) > 100
    assert first.simulation.log == second.simulation.log
    assert log_digest(first.simulation.log) != log_digest(first.simulation.log[:-1])
    assert first.simulation.now_s > FAULTS_S


@pytest.mark.parametrize("corrects_after_s", [0.0, 1.0])
def test_a_suspended_node_does_not_see_its_pause_and_goes_on_by_its_own_clock(corrects_after_s):
    simulation = start_cluster(3, lease_ttl=3.0)
    before = simulation.instant("n1")
    simulation.suspend("n1", corrects_after_s)
    simulation.wait(2)
    simulation.resume("n1")
    woken = simulation.instant("n1")
    assert woken.monotonic_s == pytest.approx(before.monotonic_s)
    assert woken.unix_ms == pytest.approx(before.unix_ms + (0 if corrects_after_s else 2000), abs=1, rel=0)
    simulation.wait(5)  # Its timers must fire in time for its lease, which it must not believe to last longer.
    assert simulation.instant("n1").unix_ms == simulation.instant().unix_ms
    assert simulation.is_serving(["n1", "n2", "n3"])
    assert not any("removed" in line for line in simulation.log)
    simulation.cut_etcd("n1")
    simulation.split("n1")
    simulation.wait(3)
    assert simulation.node("n1").ownership.state(simulation.instant("n1")) == "unconfirmed"
