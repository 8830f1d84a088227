"""Commands that take many slices, on whole nodes, and what may happen between two slices."""

import pytest

from tests.support.contexts import pin_cluster_version
from tests.support.simulation.large_hash import FIELDS, block, held, hset
from tests.support.simulation.mixed_runs import assert_green
from tests.support.simulation.slow_slices import MORE, SLICE_WORK, Slow
from tests.support.simulation.update_scene import KEY
from zephyr.chaos.sim.mixed_scenarios import MixedRun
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
def scene(monkeypatch):
    return Slow(monkeypatch)


@pytest.mark.slow
@pytest.mark.parametrize("role", [pytest.param("first", marks=pytest.mark.thorough), "outsider"])
def test_a_command_that_outlasts_the_timeout_succeeds_and_so_do_the_updates_behind_it(monkeypatch, role):
    scene = Slow(monkeypatch, slice_s=0.1)
    began_s, long = scene.simulation.now_s, scene.begin_long(getattr(scene, role), hset(MORE))
    behind = [scene.begin(node_id, block([b"hincrby", KEY, b"n", b"1"])) for node_id in scene.simulation.nodes]
    assert scene.run(scene.outsider, [b"hlen", KEY]) == [len(FIELDS)]
    assert scene.run(scene.first, [b"incr", b"other"]) == [1]
    assert scene.end_of(long) == [len(MORE)]
    assert scene.simulation.now_s > began_s + 1.5 * scene.node(scene.first).settings.request_timeout
    assert sorted(scene.end_of(result) for result in behind) == [[number + 1] for number in range(len(behind))]
    scene.fields |= MORE | {b"n": b"%d" % len(behind)}
    scene.assert_replicated()
    assert not any(scene.updates(node_id).outliers.unfit for node_id in scene.simulation.nodes)


@pytest.mark.thorough
def test_before_cluster_version_4_an_update_returns_to_its_coordinator_only_if_it_would_be_late(monkeypatch):
    for slice_s, offers in (0.002, 1), (0.1, 2):
        with monkeypatch.context() as patch:
            scene, seen, decode = Slow(patch, slice_s), [], dispatch.decode_update
            patch.setattr(dispatch, "decode_update", lambda message: seen.append(message.key) or decode(message))  # noqa: B023
            for node_id in scene.simulation.nodes:
                pin_cluster_version(scene.node(node_id), 3)
            assert scene.end_of(scene.begin_long(scene.outsider, hset(MORE))) == [len(MORE)]
            assert seen.count(KEY) == offers


@pytest.mark.thorough
def test_the_extra_time_has_an_end_and_http_has_none(monkeypatch):
    monkeypatch.setattr(dispatch, "EXTRA_S", 1.0)
    scene = Slow(monkeypatch, slice_s=0.1)
    long = scene.begin_long(scene.first, hset(MORE))
    http = scene.begin(scene.first, UpdateRequest(KEY, "delete", timeout_s=0.5))
    assert [scene.end_of(http), scene.end_of(long)] == [Failure.UNAVAILABLE] * 2
    scene.wait(1)
    assert not scene.share(scene.first).tasks
    scene.assert_replicated()


@pytest.mark.thorough
@pytest.mark.parametrize("role", ["first", "outsider"])
def test_a_plain_write_between_two_slices_comes_first(scene, role):
    long = scene.begin_long(getattr(scene, role), hset(MORE))
    assert scene.finish(scene.second, WriteRequest(KEY, b"text")).failure is None
    [reply] = scene.end_of(long)
    assert reply.text.startswith("WRONGTYPE")
    assert record_value(scene.ask(scene.third, ReadRequest(KEY)).record) == b"text"


@pytest.mark.thorough
def test_deletions_between_all_slices_do_not_starve_a_command(scene):
    long = scene.begin_long(scene.outsider, hset(FIELDS | MORE))
    scene.keep_sending([scene.second], WriteRequest(KEY, None), 0.02)
    assert scene.end_of(long) == [len(FIELDS | MORE)]


@pytest.mark.thorough
def test_a_flush_between_two_slices_leaves_only_the_new_members(scene):
    long = scene.begin_long(scene.outsider, hset(MORE))
    version = scene.finish(scene.second, WriteRequest(b"other", None)).version
    assert scene.finish(scene.second, FlushRequest(b"", version, 5)).failure is None
    assert scene.share(scene.first).tasks
    assert scene.end_of(long) == [len(MORE)]
    assert scene.run(scene.outsider, [b"hgetall", KEY]) == [MORE]


@pytest.mark.thorough
def test_a_key_that_expires_between_two_slices_does_not_return(scene):
    scene.run(scene.first, [b"pexpire", KEY, b"60"])
    assert scene.end_of(scene.begin_long(scene.first, [b"persist", KEY], hset(MORE))) == [0, len(MORE)]
    assert scene.run(scene.outsider, [b"hgetall", KEY]) == [MORE]


@pytest.mark.thorough
def test_a_round_of_another_node_between_two_slices_is_not_lost(scene):
    long = scene.begin_long(scene.first, hset(MORE))
    scene.updates(scene.second).outliers.unfit.add(scene.first)
    scene.change(1, by=scene.second)
    assert scene.share(scene.first).tasks
    assert scene.end_of(long) == [len(MORE)]
    scene.fields |= MORE
    scene.assert_replicated()


@pytest.mark.thorough
@pytest.mark.parametrize("role", ["second", "outsider"])
def test_a_long_command_returns_to_the_first_owner_when_that_runs_updates_again(monkeypatch, role):
    monkeypatch.setattr(dispatch, "EXTRA_S", 1.0)
    scene = Slow(monkeypatch, slice_s=0.02)
    coordinator = getattr(scene, role)
    scene.updates(coordinator).outliers.unfit.add(scene.first)
    monkeypatch.setattr(scene.updates(coordinator).outliers, "doubt", lambda *_: None)
    long = scene.begin(coordinator, block(hset(MORE)))
    scene.until(lambda: scene.share(scene.second).slice_count >= 3 * SHORT_TURNS_MAX + 3)
    scene.updates(coordinator).outliers.unfit.clear()
    scene.keep_sending([scene.first], block([b"hincrby", KEY, b"n", b"1"]), 0.1)
    assert scene.end_of(long) == [len(MORE)]


@pytest.mark.thorough
def test_the_death_of_the_first_owner_between_two_slices_leaves_nothing_of_the_command(scene):
    began_s, long = scene.simulation.now_s, scene.begin_long(scene.outsider, hset(MORE))
    scene.simulation.crash(scene.first)
    assert scene.end_of(long) is Failure.UNKNOWN
    assert scene.simulation.now_s < began_s + 10
    assert scene.run(scene.outsider, [b"hgetall", KEY]) == [FIELDS]


@pytest.mark.thorough
@pytest.mark.parametrize("role", ["first", "outsider"])
def test_a_change_of_the_ring_between_two_slices_applies_the_command_once(monkeypatch, role):
    scene = Slow(monkeypatch, slice_s=0.3)
    long, version = scene.begin_long(getattr(scene, role), [b"hincrby", KEY, b"n", b"1"], hset(MORE)), scene.version()
    scene.simulation.crash(scene.third)
    while scene.version() == version:
        scene.wait(0.1)
    assert scene.share(scene.first).tasks
    assert scene.end_of(long) == [1, len(MORE)]
    scene.wait(1)
    assert held(scene.node(scene.outsider)) == held(scene.node(scene.first)) == FIELDS | MORE | {b"n": b"1"}


@pytest.mark.thorough
def test_only_a_few_long_commands_hold_memory_and_all_end(scene, monkeypatch):
    monkeypatch.setattr(scheduler, "UNDER_WAY_MAX", 2)
    keys = [b"{%b}%d" % (KEY, number) for number in range(5)]
    results = [scene.begin(scene.outsider, block(hset(FIELDS, key))) for key in keys]
    scene.until(lambda: len(scene.share(scene.first).tasks) == len(keys))
    tasks = scene.share(scene.first).tasks
    assert [task.evaluation._paused is not None for task in tasks].count(True) == 2
    assert [scene.end_of(result) for result in results] == [[len(FIELDS)]] * len(keys)


@pytest.mark.thorough
@pytest.mark.parametrize("role", ["first", "outsider"])
def test_long_reads_take_turns_and_show_one_state(scene, monkeypatch, role):
    monkeypatch.setattr(slices, "SLICE_WORK", 4 * SLICE_WORK)
    names = [*FIELDS, b"n"]
    commands = [b"hmget", KEY, *names], [b"hget", KEY, b"field-1"], [b"hrandfield", KEY, b"-500"]
    every, one, drawn = (scene.begin(getattr(scene, role), block(words)) for words in commands)
    scene.until(lambda: any(scene.share(node_id, WorkClass.LONG_READS).tasks for node_id in scene.simulation.nodes))
    assert scene.run(scene.first, [b"hset", KEY, b"n", b"1"]) == [1]
    assert every not in scene.simulation.outcomes
    assert scene.ended(one).replies == [FIELDS[b"field-1"]]
    assert scene.end_of(every) == [[*FIELDS.values(), None]]
    assert [len(reply) for reply in scene.end_of(drawn)] == [500]


@pytest.mark.thorough
def test_reads_beyond_the_work_of_a_turn_wait_for_the_next(scene, monkeypatch):
    monkeypatch.setattr(scheduler, "TURN_WORK_MAX", SLICE_WORK)
    for node_id in scene.first, scene.outsider:
        results = [scene.begin(node_id, block([b"hget", KEY, name])) for name in [*FIELDS][:100]]
        scene.until(lambda: any(scene.share(owner, WorkClass.READS).tasks for owner in scene.owners(KEY)))
        scene.wait(0.5)
        assert [scene.ended(result).replies[0] for result in results] == [*FIELDS.values()][:100]


@pytest.mark.thorough
def test_one_command_may_change_4_mib_through_any_node(scene):
    long = {b"long-%d" % number: bytes(1_000_000) for number in range(4)}
    assert scene.run(scene.outsider, hset(long)) == [4]
    [refusal] = scene.run(scene.outsider, hset({b"long-%d" % number: b"x" * 1_000_000 for number in range(8)}))
    assert refusal == Error("ERR one atomic step may change 4194304 bytes of members; nothing was changed")
    scene.fields |= long
    scene.wait(0.5)
    scene.assert_replicated()


@pytest.mark.thorough
def test_a_coordinator_decodes_a_long_reply_in_slices(scene, monkeypatch):
    scene.run(scene.first, [b"zadd", b"{counter}z", *[word for name in FIELDS.values() for word in (b"1", name)]])
    monkeypatch.setattr(dispatch, "LONG_REPLIES_BYTES", 1000)
    monkeypatch.setattr(replies, "PIECE_ITEMS_MAX", 100)
    monkeypatch.setattr(slices, "SLICE_WORK", SLICE_WORK)
    [popped] = scene.run(scene.outsider, [b"zpopmin", b"{counter}z", b"1500"])
    assert popped.items == [item for name in sorted(FIELDS.values())[:1500] for item in (name, 1.0)]
    assert scene.share(scene.outsider).slice_count > 10


@pytest.mark.thorough
def test_an_owner_with_a_long_command_is_not_passed_over_for_late_answers(monkeypatch):
    scene = Slow(monkeypatch, slice_s=0.3)
    monkeypatch.setattr(outliers, "DOUBT_S", -1.0)
    monkeypatch.setattr(outliers, "LATE_LOADED_ROUND_TRIPS", 0)
    monkeypatch.setattr(outliers, "LATE_MAX", 1)
    scene.begin_long(scene.first, hset(MORE))
    scene.updates(scene.outsider).outliers.doubt(scene.first, scene.simulation.instant())
    scene.begin(scene.outsider, ReadRequest(KEY))  # It ends the turn.
    scene.wait(0.5)
    assert scene.share(scene.first).tasks
    assert scene.unfit() == []


@pytest.mark.thorough
def test_the_mixed_workload_keeps_the_guarantees_in_short_slices(monkeypatch):
    verdicts, holds_for = [], Evaluation.holds_for
    monkeypatch.setattr(slices, "SLICE_WORK", 30_000)
    monkeypatch.setattr(Evaluation, "holds_for", lambda *given: verdicts.append(holds_for(*given)) or verdicts[-1])
    assert_green(MixedRun(1))
    assert verdicts.count(True) > 10


@pytest.mark.slow
def test_long_commands_whose_peaks_do_not_fit_together_run_one_after_the_other(scene, monkeypatch):
    ledger, keys = scene.node(scene.first).ledger, [b"{%b}%d" % (KEY, number) for number in range(3)]
    peak_bytes = ledger.accounts["work"].bytes_max * 2 // 3
    monkeypatch.setattr(Evaluation, "peak_bytes", lambda _self: peak_bytes)
    results = [scene.begin(scene.outsider, block([b"hset", key, *hset(MORE)[2:]])) for key in keys]
    assert [scene.end_of(result) for result in results] == [[len(MORE)]] * 3
    assert peak_bytes <= ledger.total.peak_bytes < 2 * peak_bytes
    scene.simulation.check_buffers()


@pytest.mark.slow
def test_a_long_command_keeps_its_reservation_while_its_result_waits_for_the_replicas(scene, monkeypatch):
    work = scene.node(scene.first).ledger.accounts["work"]
    monkeypatch.setattr(Evaluation, "peak_bytes", lambda _self: work.bytes_max // 2)
    result = scene.begin_long(scene.first, hset(MORE))
    scene.until(lambda: scene.node(scene.first).ledger.accounts["proposals"].used_bytes)
    assert work.used_bytes == work.bytes_max // 2
    assert scene.end_of(result) == [len(MORE)]
    scene.simulation.check_buffers()


@pytest.mark.slow
@pytest.mark.parametrize("is_write", [True, False])
def test_a_long_write_evicts_from_its_first_slices_on_while_the_process_is_short_of_memory(scene, is_write):
    store, fields = scene.node(scene.first).store, [*FIELDS][::4]
    for number in range(20):
        scene.finish(scene.first, WriteRequest(b"{%b}%d" % (KEY, number), incompressible(50_000)))
    scene.run(scene.first, [b"hset", KEY, b"used", b"now"])
    store.memory.limit_bytes, store.memory.grace_bytes = store.bytes_used - 50_000, store.bytes_max
    words = hset(dict.fromkeys(fields, b"new")) if is_write else [b"hmget", KEY, *fields]
    result = scene.begin(scene.first, UpdateRequest(KEY, "commands", commands=[words]))
    scene.until(lambda: scene.share(scene.first).tasks)
    scene.until(lambda: store.memory.evictions or not scene.share(scene.first).tasks)
    assert (store.memory.evictions > 0, len(scene.share(scene.first).tasks)) == (is_write, is_write)
    assert not isinstance(scene.end_of(result), Failure)


@pytest.mark.slow
def test_a_full_store_has_made_room_for_the_leaves_of_a_long_write_before_its_record_is_sent(scene):
    node = scene.node(scene.first)
    for number in range(200):
        scene.finish(scene.first, WriteRequest(b"{%b}%d" % (KEY, number), incompressible(5000)))
    scene.run(scene.first, [b"hset", KEY, b"used", b"now"])
    memory = node.store.memory
    memory.limit_bytes = memory.bytes_max = node.store.bytes_used
    result = scene.begin_long(scene.first, hset({b"new-%d" % number: bytes(100) for number in range(2000)}))
    scene.until(lambda: not scene.share(scene.first).tasks)
    assert memory.evictions * 5000 > 2000 * 100
    assert scene.end_of(result) == [2000]


@pytest.mark.slow
def test_the_simulator_notices_memory_that_is_not_given_back(scene):
    scene.node(scene.first).ledger.accounts["work"].add(1)
    with pytest.raises(AssertionError, match="keeps memory"):
        scene.simulation.check_buffers()


@pytest.mark.slow
def test_an_owner_that_is_full_of_forwarded_commands_refuses_a_large_one_and_takes_a_small_one(scene):
    account = scene.node(scene.first).ledger.accounts["forwarded"]
    account.add(account.bytes_max)
    assert scene.end_of(scene.begin(scene.outsider, block(hset({b"long": bytes(600_000)})))) is Failure.OVERLOADED
    assert scene.run(scene.outsider, hset({b"long": b"v"})) == [1]
    assert account.used_bytes == account.bytes_max
