"""Commands that take many slices, on whole nodes, and what may happen between two slices."""

import pytest

from tests.support.replication.peers import mark_unfit, unfit_peers
from tests.support.simulation.large_hash import FIELDS, block, held, hset
from tests.support.simulation.mixed_runs import assert_green
from tests.support.simulation.replication import owners_of
from tests.support.simulation.slow_slices import MORE, SLICE_WORK, SlicedHashClient
from tests.support.simulation.updates import KEY
from zephyr.chaos.sim.scenarios.mixed_scenarios import MixedRun
from zephyr.chaos.values import incompressible
from zephyr.protocol.model import Failure, FlushRequest, ReadRequest, UpdateRequest, WriteRequest
from zephyr.redis import replies
from zephyr.redis.replies import Error
from zephyr.replication.paxos import dispatch, outliers
from zephyr.replication.paxos.evaluation import SHORT_TURNS_MAX
from zephyr.resources import scheduler, slices
from zephyr.resources.scheduler import WorkClass
from zephyr.store.record import record_value
from zephyr.updates.updater import Evaluation


@pytest.fixture
def client(monkeypatch):
    return SlicedHashClient(monkeypatch)


@pytest.mark.parametrize("role", [pytest.param("first", marks=pytest.mark.nightly), "outsider"])
def test_a_command_that_outlasts_the_timeout_succeeds_and_so_do_the_updates_behind_it(monkeypatch, role):
    client = SlicedHashClient(monkeypatch, slice_s=0.1)
    cluster = client.cluster
    began_s, long = cluster.now_s, client.begin_long(getattr(client, role), hset(MORE))
    behind = [cluster.submit(node_id, block([b"hincrby", KEY, b"n", b"1"])) for node_id in cluster.nodes]
    assert client.run(client.outsider, [b"hlen", KEY]) == [len(FIELDS)]
    assert client.run(client.first, [b"incr", b"other"]) == [1]
    assert client.end_of(long) == [len(MORE)]
    assert cluster.now_s > began_s + 1.5 * cluster.node(client.first).settings.request_timeout
    assert sorted(client.end_of(result) for result in behind) == [[number + 1] for number in range(len(behind))]
    client.fields |= MORE | {b"n": b"%d" % len(behind)}
    client.assert_replicated()
    assert not any(unfit_peers(client.updates(node_id)) for node_id in cluster.nodes)


@pytest.mark.nightly
def test_the_extra_time_has_an_end_and_http_has_none(monkeypatch):
    monkeypatch.setattr(dispatch, "EXTRA_S", 1.0)
    client = SlicedHashClient(monkeypatch, slice_s=0.1)
    long = client.begin_long(client.first, hset(MORE))
    http = client.cluster.submit(client.first, UpdateRequest(KEY, "delete", timeout_s=0.5))
    assert [client.end_of(http), client.end_of(long)] == [Failure.UNAVAILABLE] * 2
    client.cluster.wait(1)
    assert not client.share(client.first).tasks
    client.assert_replicated()


@pytest.mark.nightly
@pytest.mark.parametrize("role", ["first", "outsider"])
def test_a_plain_write_between_two_slices_comes_first(client, role):
    long = client.begin_long(getattr(client, role), hset(MORE))
    assert client.cluster.ask(client.second, WriteRequest(KEY, b"text")).failure is None
    [reply] = client.end_of(long)
    assert reply.text.startswith("WRONGTYPE")
    assert record_value(client.cluster.ask(client.third, ReadRequest(KEY), wait_s=0.3).record) == b"text"


@pytest.mark.nightly
def test_deletions_between_all_slices_do_not_starve_a_command(client):
    long = client.begin_long(client.outsider, hset(FIELDS | MORE))
    client.keep_sending([client.second], WriteRequest(KEY, None), 0.02)
    assert client.end_of(long) == [len(FIELDS | MORE)]


@pytest.mark.nightly
def test_a_flush_between_two_slices_leaves_only_the_new_members(client):
    long = client.begin_long(client.outsider, hset(MORE))
    version = client.cluster.ask(client.second, WriteRequest(b"other", None)).version
    assert client.cluster.ask(client.second, FlushRequest(b"", version, 5)).failure is None
    assert client.share(client.first).tasks
    assert client.end_of(long) == [len(MORE)]
    assert client.run(client.outsider, [b"hgetall", KEY]) == [MORE]


@pytest.mark.nightly
def test_a_key_that_expires_between_two_slices_does_not_return(client):
    client.run(client.first, [b"pexpire", KEY, b"60"])
    assert client.end_of(client.begin_long(client.first, [b"persist", KEY], hset(MORE))) == [0, len(MORE)]
    assert client.run(client.outsider, [b"hgetall", KEY]) == [MORE]


def test_a_round_of_another_node_between_two_slices_is_not_lost(client):
    long = client.begin_long(client.first, hset(MORE))
    mark_unfit(client.updates(client.second), client.first)
    client.change(1, by=client.second)
    assert client.share(client.first).tasks
    assert client.end_of(long) == [len(MORE)]
    client.fields |= MORE
    client.assert_replicated()


@pytest.mark.nightly
@pytest.mark.parametrize("role", ["second", "outsider"])
def test_a_long_command_returns_to_the_first_owner_when_that_runs_updates_again(monkeypatch, role):
    monkeypatch.setattr(dispatch, "EXTRA_S", 1.0)
    client = SlicedHashClient(monkeypatch, slice_s=0.02)
    coordinator = getattr(client, role)
    mark_unfit(client.updates(coordinator), client.first)
    monkeypatch.setattr(client.updates(coordinator).outliers, "mark_degraded", lambda *_: None)
    long = client.cluster.submit(coordinator, block(hset(MORE)))
    client.cluster.until(lambda: client.share(client.second).slice_count >= 3 * SHORT_TURNS_MAX + 3)
    mark_unfit(client.updates(coordinator), client.first, is_unfit=False)
    client.keep_sending([client.first], block([b"hincrby", KEY, b"n", b"1"]), 0.1)
    assert client.end_of(long) == [len(MORE)]


@pytest.mark.nightly
def test_the_death_of_the_first_owner_between_two_slices_leaves_nothing_of_the_command(client):
    cluster = client.cluster
    began_s, long = cluster.now_s, client.begin_long(client.outsider, hset(MORE))
    cluster.crash(client.first)
    assert client.end_of(long) == [len(MORE)], "the next owner has taken it over, and found none of its fields"
    assert cluster.now_s < began_s + 10
    assert client.run(client.outsider, [b"hgetall", KEY]) == [FIELDS | MORE]


@pytest.mark.nightly(but=["outsider"])
@pytest.mark.parametrize("role", ["first", "outsider"])
def test_a_change_of_the_ring_between_two_slices_applies_the_command_once(monkeypatch, role):
    client = SlicedHashClient(monkeypatch, slice_s=0.3)
    cluster = client.cluster
    long, version = (
        client.begin_long(getattr(client, role), [b"hincrby", KEY, b"n", b"1"], hset(MORE)),
        client.version(),
    )
    cluster.crash(client.third)
    cluster.until(lambda: client.version() != version, 60, poll_s=0.1)
    assert client.share(client.first).tasks
    assert client.end_of(long) == [1, len(MORE)]
    cluster.wait(1)
    assert held(cluster.node(client.outsider)) == held(cluster.node(client.first)) == FIELDS | MORE | {b"n": b"1"}


@pytest.mark.nightly
def test_only_a_few_long_commands_hold_memory_and_all_end(client, monkeypatch):
    monkeypatch.setattr(scheduler, "UNDER_WAY_MAX", 2)
    keys = [b"{%b}%d" % (KEY, number) for number in range(5)]
    results = [client.cluster.submit(client.outsider, block(hset(FIELDS, key))) for key in keys]
    client.cluster.until(lambda: len(client.share(client.first).tasks) == len(keys))
    tasks = client.share(client.first).tasks
    assert [task.evaluation._paused is not None for task in tasks].count(True) == 2
    assert [client.end_of(result) for result in results] == [[len(FIELDS)]] * len(keys)


@pytest.mark.nightly
@pytest.mark.parametrize("role", ["first", "outsider"])
def test_long_reads_take_turns_and_show_one_state(client, monkeypatch, role):
    cluster = client.cluster
    monkeypatch.setattr(slices, "SLICE_WORK", 4 * SLICE_WORK)
    names = [*FIELDS, b"n"]
    commands = [b"hmget", KEY, *names], [b"hget", KEY, b"field-1"], [b"hrandfield", KEY, b"-500"]
    every, one, drawn = (cluster.submit(getattr(client, role), block(words)) for words in commands)
    cluster.until(lambda: any(client.share(node_id, WorkClass.LONG_READS).tasks for node_id in cluster.nodes))
    assert client.run(client.first, [b"hset", KEY, b"n", b"1"]) == [1]
    assert every not in cluster.outcomes
    assert cluster.outcome(one).replies == [FIELDS[b"field-1"]]
    assert client.end_of(every) == [[*FIELDS.values(), None]]
    assert [len(reply) for reply in client.end_of(drawn)] == [500]


@pytest.mark.nightly
def test_reads_beyond_the_work_of_a_turn_wait_for_the_next(client, monkeypatch):
    cluster = client.cluster
    monkeypatch.setattr(scheduler, "TURN_WORK_MAX", SLICE_WORK)
    for node_id in client.first, client.outsider:
        results = [cluster.submit(node_id, block([b"hget", KEY, name])) for name in [*FIELDS][:100]]
        cluster.until(lambda: any(client.share(owner, WorkClass.READS).tasks for owner in owners_of(cluster, KEY)))
        cluster.wait(0.5)
        assert [cluster.outcome(result).replies[0] for result in results] == [*FIELDS.values()][:100]


@pytest.mark.nightly
def test_one_command_may_change_4_mib_through_any_node(client):
    long = {b"long-%d" % number: bytes(1_000_000) for number in range(4)}
    assert client.run(client.outsider, hset(long)) == [4]
    [refusal] = client.run(client.outsider, hset({b"long-%d" % number: b"x" * 1_000_000 for number in range(8)}))
    assert refusal == Error("ERR one atomic step may change 4194304 bytes of members; nothing was changed")
    client.fields |= long
    client.cluster.wait(0.5)
    client.assert_replicated()


@pytest.mark.nightly
def test_a_coordinator_decodes_a_long_reply_in_slices(client, monkeypatch):
    client.run(client.first, [b"zadd", b"{counter}z", *[word for name in FIELDS.values() for word in (b"1", name)]])
    monkeypatch.setattr(dispatch, "LONG_REPLIES_BYTES", 1000)
    monkeypatch.setattr(replies, "PIECE_ITEMS_MAX", 100)
    monkeypatch.setattr(slices, "SLICE_WORK", SLICE_WORK)
    [popped] = client.run(client.outsider, [b"zpopmin", b"{counter}z", b"1500"])
    assert popped.items == [item for name in sorted(FIELDS.values())[:1500] for item in (name, 1.0)]
    assert client.share(client.outsider).slice_count > 10


@pytest.mark.nightly
def test_an_owner_with_a_long_command_is_not_passed_over_for_late_answers(monkeypatch):
    client = SlicedHashClient(monkeypatch, slice_s=0.3)
    cluster = client.cluster
    monkeypatch.setattr(outliers, "DEGRADED_AFTER_S", -1.0)
    monkeypatch.setattr(outliers, "LATE_LOADED_ROUND_TRIPS", 0)
    monkeypatch.setattr(outliers, "LATE_MAX", 1)
    client.begin_long(client.first, hset(MORE))
    client.updates(client.outsider).outliers.mark_degraded(client.first, cluster.instant())
    cluster.submit(client.outsider, ReadRequest(KEY))  # It ends the turn.
    cluster.wait(0.5)
    assert client.share(client.first).tasks
    assert client.unfit() == []


@pytest.mark.nightly
def test_the_mixed_workload_keeps_the_guarantees_in_short_slices(monkeypatch):
    verdicts, holds_for = [], Evaluation.holds_for
    monkeypatch.setattr(slices, "SLICE_WORK", 30_000)
    monkeypatch.setattr(Evaluation, "holds_for", lambda *given: verdicts.append(holds_for(*given)) or verdicts[-1])
    assert_green(MixedRun(1))
    assert verdicts.count(True) > 10


def test_long_commands_whose_peaks_do_not_fit_together_run_one_after_the_other(client, monkeypatch):
    cluster = client.cluster
    ledger, keys = cluster.node(client.first).ledger, [b"{%b}%d" % (KEY, number) for number in range(3)]
    peak_bytes = ledger.accounts["work"].bytes_max * 2 // 3
    monkeypatch.setattr(Evaluation, "peak_bytes", lambda _self: peak_bytes)
    results = [cluster.submit(client.outsider, block([b"hset", key, *hset(MORE)[2:]])) for key in keys]
    assert [client.end_of(result) for result in results] == [[len(MORE)]] * 3
    assert peak_bytes <= ledger.total.peak_bytes < 2 * peak_bytes
    cluster.check_buffers()


def test_a_long_command_keeps_its_reservation_while_its_result_waits_for_the_replicas(client, monkeypatch):
    cluster = client.cluster
    work = cluster.node(client.first).ledger.accounts["work"]
    monkeypatch.setattr(Evaluation, "peak_bytes", lambda _self: work.bytes_max // 2)
    result = client.begin_long(client.first, hset(MORE))
    cluster.until(lambda: cluster.node(client.first).ledger.accounts["proposals"].used_bytes)
    assert work.used_bytes == work.bytes_max // 2
    assert client.end_of(result) == [len(MORE)]
    cluster.check_buffers()


@pytest.mark.parametrize("is_write", [True, False])
def test_a_long_write_evicts_from_its_first_slices_on_while_the_process_is_short_of_memory(client, is_write):
    cluster = client.cluster
    store, fields = cluster.node(client.first).store, [*FIELDS][::4]
    for number in range(20):
        cluster.ask(client.first, WriteRequest(b"{%b}%d" % (KEY, number), incompressible(50_000)))
    client.run(client.first, [b"hset", KEY, b"used", b"now"])
    cluster.wait(0.1)  # The write may still leave a hint for its last owner, and a hint evicts too.
    store.memory.limit_bytes, store.memory.grace_bytes = store.bytes_used - 50_000, store.bytes_max
    words = hset(dict.fromkeys(fields, b"new")) if is_write else [b"hmget", KEY, *fields]
    result = cluster.submit(client.first, UpdateRequest(KEY, "commands", commands=[words]))
    cluster.until(lambda: client.share(client.first).tasks)
    cluster.until(lambda: store.memory.evictions or not client.share(client.first).tasks)
    assert (store.memory.evictions > 0, len(client.share(client.first).tasks)) == (is_write, is_write)
    assert not isinstance(client.end_of(result), Failure)


def test_a_full_store_has_made_room_for_the_leaves_of_a_long_write_before_its_record_is_sent(client):
    cluster = client.cluster
    node = cluster.node(client.first)
    for number in range(200):
        cluster.ask(client.first, WriteRequest(b"{%b}%d" % (KEY, number), incompressible(5000)))
    client.run(client.first, [b"hset", KEY, b"used", b"now"])
    memory = node.store.memory
    memory.limit_bytes = memory.bytes_max = node.store.bytes_used
    result = client.begin_long(client.first, hset({b"new-%d" % number: bytes(100) for number in range(2000)}))
    cluster.until(lambda: not client.share(client.first).tasks)
    assert memory.evictions * 5000 > 2000 * 100
    assert client.end_of(result) == [2000]


def test_the_simulator_notices_memory_that_is_not_given_back(client):
    client.cluster.node(client.first).ledger.accounts["work"].add(1)
    with pytest.raises(AssertionError, match="keeps memory"):
        client.cluster.check_buffers()


def test_an_owner_that_is_full_of_forwarded_commands_refuses_a_large_one_and_takes_a_small_one(client):
    account = client.cluster.node(client.first).ledger.accounts["forwarded"]
    account.add(account.bytes_max)
    assert (
        client.end_of(client.cluster.submit(client.outsider, block(hset({b"long": bytes(600_000)}))))
        is Failure.OVERLOADED
    )
    assert client.run(client.outsider, hset({b"long": b"v"})) == [1]
    assert account.used_bytes == account.bytes_max
