"""The checks of the mixed workload find each of these bugs in a few directed calls, and nothing without it."""

from itertools import count

import pytest

from tests.support.replication.peers import mark_unfit
from tests.support.simulation.directed import hold_calls, hold_ring_changes, recorded_cluster
from tests.support.simulation.mixed_runs import as_if_no_owner_held_the_old_key
from tests.support.simulation.replication import owners_of
from zephyr.chaos.checks.calls import Call
from zephyr.chaos.checks.values import check_values
from zephyr.chaos.sim.clients import tally
from zephyr.chaos.sim.clients.mixed_client import MixedClients
from zephyr.chaos.sim.clients.move_client import EVICTED_ONE_IN
from zephyr.chaos.sim.scenarios import mixed_scenarios
from zephyr.protocol.model import UpdateRequest, WriteRequest
from zephyr.redis import moves
from zephyr.redis.moves import KeyMove
from zephyr.redis.requests import watch_condition
from zephyr.replication import write_states
from zephyr.replication.reads import QuorumRead
from zephyr.replication.replica import Replica
from zephyr.replication.routes import Routes
from zephyr.replication.write_states import OwnerState, WriteStep, owners_in
from zephyr.ring.slots import key_slot
from zephyr.store.large.bodies import Bodies
from zephyr.store.large.head import NO_REVISION, base_of, changes_in, revision_of
from zephyr.store.memory import StoreMemory
from zephyr.store.removals import DELETED
from zephyr.updates.updater import Updater

APPLY, APPLY_STEP, OVERTAKEN_STEP = Updater.apply, Bodies.apply, write_states._overtaken_step
KEY, NEW_KEY = "big/set", "big/moved/set"


class Calls:
    """Sends single calls of the mixed workload, and knows the roles of the nodes for `KEY`."""

    def __init__(self, node_count=3, **options):
        self.cluster = cluster = recorded_cluster(node_count, keys=(KEY, NEW_KEY), redis="6379", **options)
        assert cluster.is_in_sync([*cluster.nodes])
        self.first, self.second, self.third = self.owners = owners_of(cluster, KEY.encode())
        self._clients = MixedClients(cluster)
        self._numbers = count(1, EVICTED_ONE_IN)  # With these, the simulator evicts no key of a RENAME.

    def send(self, node_id, *step, key=KEY, number=0):
        """Begin a call, and give it enough time to end unless it is held up."""

        def client():
            protocol = "http" if step == ("flush",) else "redis"
            yield Call(number or next(self._numbers), protocol, node_id, key, (step,))

        self._clients.start(client())
        self.cluster.wait(0.1)

    def finish(self):
        self.cluster.until(lambda: not self._clients.open_count)

    def avoid(self, node_id, *others):
        """Let a node read the others last, and forward no update to them."""
        mark_unfit(self.cluster.node(node_id).coordinator, *others)

    def violations(self, read="get"):
        self.finish()
        for key in (KEY, NEW_KEY):
            self.send(self.third, read, key=key)
        self.finish()
        self.cluster.history.sort()
        return [violation.text for violation in check_values(self.cluster.history).verdict("values").violations]


def a_key_with_one_copy_left_is_removed():
    calls = Calls(evicts=True)
    calls.send(calls.first, "set", "1")
    for node in map(calls.cluster.node, (calls.first, calls.second)):
        node.store.lose(key_slot(KEY.encode()), KEY.encode())
        node.store.memory.on_evicted(KEY.encode())
    calls.avoid(calls.first, calls.third)
    calls.send(calls.first, "getdel")
    return calls.violations()


def a_key_is_updated_during_its_flush():
    calls = Calls()
    calls.send(calls.first, "set", "100")
    release = hold_ring_changes(calls.cluster)
    calls.send(calls.first, "flush")
    calls.cluster.wait(0.5)
    calls.send(calls.first, "incr", "1")
    release()
    return calls.violations()


def a_write_is_taken_while_only_one_owner_has_it():
    calls = Calls(4)
    [outsider] = calls.cluster.nodes.keys() - calls.owners
    release = hold_calls(calls.cluster, outsider, lambda call: call.node_id != calls.first)
    calls.send(outsider, "set", "1")
    calls.send(calls.first, "getdel")
    release()
    return calls.violations()


def writes_no_tombstone_for_a_miss(updater, base, *arguments):
    decision = APPLY(updater, base, *arguments)
    if not base.record and not any(outcome.version for outcome in decision.outcomes):
        decision.record = b""
    return decision


def gives_an_update_its_own_origin(updater, base, requests, version, now_unix_ms):
    if not base.applied and not any(request.sent_version for request in requests):
        base.origin = version
    return APPLY(updater, base, requests, version, now_unix_ms)


def repeats_a_contested_write(states, placement, facts, counted):
    if placement.is_majority(owners_in(OwnerState.STORED, states)):
        return OVERTAKEN_STEP(states, placement, facts, counted)
    return WriteStep.RESTAMP_BLINDLY


def applies_a_change_to_the_latest_body(bodies, key, step, snapshot=None):
    holding = bodies.holdings[key]
    if holding.body is None or base_of(step) == NO_REVISION:
        return APPLY_STEP(bodies, key, step, snapshot)
    try:
        changes = changes_in(step)
    except ValueError:  # Long steps and cuts stay right.
        return APPLY_STEP(bodies, key, step, snapshot)
    bodies.install(key, revision_of(step), holding.body.changed(changes))
    return None


def asks_no_third_owner(_read, _now):
    return False


def leaves_an_old_key_that_has_changed(move):
    yield UpdateRequest(move._old, "delete", (watch_condition(move._record or None),))


MUTANTS = {
    "a removal that finds nothing writes nothing": (
        [(Updater, "apply", writes_no_tombstone_for_a_miss), (QuorumRead, "_searches", asks_no_third_owner)],
        a_key_with_one_copy_left_is_removed,
    ),
    "a flush spares what was updated since it began": (
        [(Updater, "apply", gives_an_update_its_own_origin)],
        a_key_is_updated_during_its_flush,
    ),
    "a write is repeated although a round took it": (
        [(write_states, "_overtaken_step", repeats_a_contested_write)],
        a_write_is_taken_while_only_one_owner_has_it,
    ),
}


@pytest.mark.parametrize("name", MUTANTS)
def test_a_healthy_run_turns_red(monkeypatch, name):
    changes, play = MUTANTS[name]
    assert play() == []
    for change in changes:
        monkeypatch.setattr(*change)
    assert play()


def test_a_rename_that_leaves_its_content_under_both_names_is_red(monkeypatch):
    def play():
        calls = Calls()
        calls.send("n1", "set", "1")
        release = hold_calls(calls.cluster, "n1", lambda call: NEW_KEY in str(call.arguments))
        calls.send("n1", "rename", NEW_KEY)
        calls.send("n2", "incr", "1")
        release()
        return calls.violations()

    assert play() == []
    monkeypatch.setattr(KeyMove, "_remove_old", leaves_an_old_key_that_has_changed)
    assert any(": take " in text for text in play())


@pytest.mark.nightly
@pytest.mark.parametrize("name", ["rename", "renamenx"])
def test_a_rename_that_takes_an_evicted_key_for_a_deleted_one_is_red(monkeypatch, name):
    def play():
        calls = Calls(evicts=True)
        calls.send("n1", "set", "value")
        calls.send("n1", name, NEW_KEY, number=EVICTED_ONE_IN)
        return calls.violations()

    assert play() == []
    monkeypatch.setattr(moves, "removal_cause", lambda _ending: DELETED)
    monkeypatch.setattr(KeyMove, "_was_evicted_unchanged", lambda *_: False)
    assert any("outlives" in text for text in play())


@pytest.mark.smoke
def test_a_renamenx_that_replaces_its_new_key_is_red(monkeypatch):
    def play():
        calls = Calls()
        calls.send("n1", "set", "1")
        calls.send("n1", "set", "2", key=NEW_KEY)
        calls.send("n1", "renamenx", NEW_KEY)
        return calls.violations()

    assert play() == []
    monkeypatch.setattr(KeyMove, "rename_if_absent", lambda move: move._move((), move._remove_unchanged_old))
    assert play()


@pytest.mark.nightly
@pytest.mark.parametrize("evicts", [False, True])
def test_a_rename_whose_body_reaches_no_owner_is_red_whatever_the_size_of_the_cache(monkeypatch, evicts):
    def play():
        calls = Calls(5, evicts=evicts)
        proposer = min({*calls.owners} - {*owners_of(calls.cluster, NEW_KEY.encode())})
        calls.send(proposer, "sfill", "0", "600", "0")
        calls.avoid(proposer, *calls.cluster.nodes.keys() - {proposer})
        calls.send(proposer, "rename", NEW_KEY)
        calls.cluster.wait(5)  # The owners give up a body that nobody has.
        return calls.violations("scard")

    as_if_no_owner_held_the_old_key(monkeypatch)
    assert play() == []
    monkeypatch.setattr(Routes, "writer_of", lambda *_: "")
    monkeypatch.setattr(Replica, "lacks_body", lambda *_: False)
    assert any(text.startswith(NEW_KEY) for text in play())


@pytest.mark.nightly
def test_a_full_cache_excuses_no_miss_without_an_eviction_of_its_key(monkeypatch):
    def play():
        calls = Calls(evicts=True, memory=mixed_scenarios.FULL_MEMORY_BYTES, eviction="lru")
        calls.send("n1", "set", "1")
        for number in range(2 * mixed_scenarios.FULL_MEMORY_BYTES // len(mixed_scenarios.FILLER)):
            calls.cluster.ask("n1", WriteRequest(b"%d" % number, mixed_scenarios.FILLER, quorum="all"))
        return calls.violations()

    assert play() == []
    monkeypatch.setattr(StoreMemory, "on_evicted", property(lambda _memory: id, lambda *_: None), raising=False)
    assert play()


@pytest.mark.nightly
def test_a_change_that_is_applied_to_the_wrong_base_is_red(monkeypatch):
    def play():
        cluster = recorded_cluster(redis="6379", packed_max=1)
        first, _, third = owners_of(cluster, tally.KEY)
        client = tally.Tally(cluster, [first], cluster.seed)
        for number, is_missed in enumerate((False, False, True, True, False, False)):
            cluster.tcp_stalled = {third: True} if is_missed else {}
            client._send(number)
            cluster.wait(0.2)

    monkeypatch.setattr(tally, "READ_SHARE", 0.0)
    play()
    monkeypatch.setattr(Bodies, "apply", applies_a_change_to_the_latest_body)
    with pytest.raises(AssertionError, match="the tally has"):
        play()
