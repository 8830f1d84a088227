"""The guard that lowers the store's limit when the process nears that of its container."""

import asyncio
import itertools
import sys
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from tests.support.store.small_cache import Cache
from zephyr.config import Settings
from zephyr.node.view import NodeView
from zephyr.protocol.limits import memory_shares
from zephyr.resources.ledger import MemoryLedger
from zephyr.resources.limits import least_total_bytes
from zephyr.resources.policy import reserves_work
from zephyr.resources.request_policy import request_bytes_max, take
from zephyr.ring.slots import key_slot
from zephyr.runtime import memory_guard
from zephyr.runtime.driver import NodeDriver
from zephyr.store.record import HybridLogicalClock, pack_record

MIB = 1 << 20


def guard_of(settings, store, ledger, processes):
    driver = NodeDriver()
    node = driver._node = SimpleNamespace(store=store, has_output=bool)  # `attach` would need an event loop.
    return memory_guard.MemoryGuard(settings, NodeView(node), driver, ledger, processes)


class Process:
    """A guard whose measurements and clock the test sets."""

    def __init__(self, monkeypatch, settings, processes=1, system_bytes=1 << 30, **store):
        self.private_bytes = self.now_s = 0
        monkeypatch.setattr(memory_guard, "process_limit_bytes", lambda: system_bytes)
        monkeypatch.setattr(memory_guard, "monotonic_s", lambda: self.now_s)
        monkeypatch.setattr(memory_guard.heap, "private_bytes", lambda: self.private_bytes)
        self.store, self.ledger = Cache(**store).store, MemoryLedger(settings)
        self.guard = guard_of(settings, self.store, self.ledger, processes)

    def adjust(self):
        self.now_s += 0.4
        self.guard._adjust(self.guard._node.store_usage())

    def is_lowered_at(self, private_mib):
        self.private_bytes = private_mib * MIB
        self.adjust()
        return self.store.memory.limit_bytes < self.store.bytes_max


@pytest.mark.parametrize(("processes", "is_lowered"), [(1, False), (4, True)])
def test_processes_share_the_limit_of_their_container(monkeypatch, processes, is_lowered):
    assert Process(monkeypatch, Settings(memory=173 * MIB), processes).is_lowered_at(210) == is_lowered


def test_a_peak_of_the_buffers_evicts_nothing_but_memory_that_stays_does(monkeypatch):
    process = Process(monkeypatch, Settings(memory=192 * MIB))
    process.ledger.responses.add(55 * MIB)
    assert not any(process.is_lowered_at(310) for _ in range(10))
    process.ledger.responses.add(-55 * MIB)
    assert [process.is_lowered_at(310) for _ in range(4)] == [False, False, False, True]
    assert process.ledger.total.bytes_max < process.ledger.total.planned_bytes


def full(monkeypatch):
    """Return a process of 192 MiB whose store is full, and the size that it may reach."""
    settings = Settings(memory=192 * MIB)
    process = Process(monkeypatch, settings)
    process.store.memory.bytes_max = process.store.bytes_max = process.store.memory.hint_bytes = 180 * MIB
    return process, memory_guard.resident_limits(settings, 1 << 30).usable_bytes


@pytest.mark.parametrize("before_mib", [240, 270, 284, 295])
@pytest.mark.parametrize("cost", [1, 1.25, 1.5])
def test_a_reply_that_grows_piece_by_piece_leaves_the_reserve_of_the_process_free(monkeypatch, before_mib, cost):
    process, usable_bytes = full(monkeypatch)
    responses, total = process.ledger.responses, process.ledger.total
    process.is_lowered_at(before_mib)
    while take(responses, "client", MIB):
        process.is_lowered_at(before_mib + cost * responses.used_bytes / MIB)
    assert responses.used_bytes >= 35 * MIB
    assert total.bytes_max == least_total_bytes(Settings(memory=192 * MIB)) or (
        process.private_bytes <= usable_bytes - total.reserve_bytes + MIB
    )


def test_a_reservation_that_is_not_used_yet_makes_no_room_for_the_next(monkeypatch):
    process, _ = full(monkeypatch)
    process.is_lowered_at(295)
    before_bytes = process.ledger.total.bytes_max
    assert reserves_work(process.ledger, 30 * MIB)
    process.is_lowered_at(295)
    assert process.ledger.total.bytes_max == before_bytes
    process.is_lowered_at(270)
    assert process.ledger.total.bytes_max > before_bytes


def test_writes_cannot_grow_the_process_beyond_its_limit_behind_a_peak_which_itself_evicts_nothing(monkeypatch):
    process, _ = full(monkeypatch)
    memory = process.store.memory
    process.ledger.responses.add(55 * MIB)
    assert [process.is_lowered_at(private_mib) for private_mib in (335, 340, 348)] == [False, True, True]
    assert memory.limit_bytes + memory.grace_bytes == process.store.bytes_max


@pytest.mark.parametrize("resting_mib", range(270, 321, 10))
@pytest.mark.parametrize("frees_pages", [True, False])
def test_the_store_of_a_fragmented_process_makes_room_for_a_transaction_at_once(monkeypatch, resting_mib, frees_pages):
    process = Process(monkeypatch, Settings(memory=192 * MIB), memory=180 * MIB)
    store, bodies = process.store, process.ledger.bodies
    record = pack_record(HybridLogicalClock("n1").stamp(1000), bytes(MIB))
    for key in [b"%d" % number for number in range(200)]:
        store.apply(key_slot(key), key, record, 1000)
    full_items = store.items
    for _ in range(100):
        take(bodies, "client", MIB * (bodies.used_bytes < 35 * MIB))
        freed_mib = 180 * (1 - store.items / full_items) * frees_pages
        private_mib = resting_mib + bodies.used_bytes / MIB - freed_mib
        process.is_lowered_at(private_mib)
    assert (bodies.used_bytes == 35 * MIB) == (resting_mib <= (310 if frees_pages else 290))
    assert private_mib + 20 < 353, "the kernel takes 3 of the 356 MiB, and the copies up to 20"
    assert store.items >= full_items * (1 if resting_mib <= 280 else 0.87)


class UploadTarget(Process):
    """A process whose evictions free no page. Its heap reuses what earlier uploads have left, if it keeps that."""

    def __init__(self, monkeypatch, memory_mib, gaps_mib, *, keeps_uploads=False):
        settings = Settings(memory=memory_mib * MIB)
        super().__init__(monkeypatch, settings, memory=memory_shares(settings).store)
        monkeypatch.setattr(memory_guard.heap, "trim", bool)
        self.needed_bytes = memory_guard.needed_bytes(settings)
        self._resting_bytes = memory_guard.PRIVATE_BYTES + self.store.bytes_max + gaps_mib * MIB
        self._keeps_uploads = keeps_uploads
        self._keys = (b"%d" % number for number in itertools.count())
        self._record = pack_record(HybridLogicalClock("n1").stamp(1000), bytes(self.store.bytes_max // 200))

    def write(self, count):
        for key in itertools.islice(self._keys, count):
            self.store.apply(key_slot(key), key, self._record, 1000)

    def step(self, writes):
        """Return the share of the store that is in use after a measurement and some writes."""
        size_bytes = self._resting_bytes + self.ledger.bodies.used_bytes * 9 // 8
        self.private_bytes = max(size_bytes, self.private_bytes * self._keeps_uploads)
        self.adjust()
        assert self.private_bytes < self.needed_bytes
        self.write(writes)
        self.store.expire(1000, 100)
        return self.store.bytes_used / self.store.bytes_max

    def upload_in_vain(self, clients, writes=0):
        """Let clients send what they may of 32 MiB each, and leave. Return the store's lowest share."""
        bodies, shares = self.ledger.bodies, []
        for _ in range(32):
            for client in range(clients):
                take(bodies, client, MIB)
            shares.append(self.step(writes))
        for client in range(clients):
            bodies.release(client)
        return min(*shares, *[self.step(writes) for _ in range(6)])


@pytest.mark.parametrize(("memory_mib", "gaps_mib"), [(16, 8), (32, 4), (32, 25), (64, 20), (256, 60)])
def test_no_repetition_of_uploads_takes_the_store_below_its_floor_or_the_process_beyond_its_limit(
    monkeypatch, memory_mib, gaps_mib
):
    for clients, writes, refill in itertools.product((1, 4), (0, 1), (0, 30)):
        process = UploadTarget(monkeypatch, memory_mib, gaps_mib)
        process.write(200)
        for _ in range(3):
            assert process.upload_in_vain(clients, writes) > 0.86, (clients, writes, refill)
            process.write(refill)


@pytest.mark.parametrize("memory_mib", [16, 32, 64, 128, 256])
def test_the_gaps_that_uploads_leave_do_not_take_the_store_below_its_floor(monkeypatch, memory_mib):
    process = UploadTarget(monkeypatch, memory_mib, 6, keeps_uploads=True)
    process.write(200)
    assert min(process.upload_in_vain(clients, writes=1) for clients in (1, 4, 1)) > 0.86


@pytest.mark.smoke
def test_once_the_gaps_of_an_upload_are_gone_other_gaps_shrink_the_store_as_before(monkeypatch):
    process = UploadTarget(monkeypatch, 32, 0)
    process.write(200)
    process.upload_in_vain(1)
    assert process.is_lowered_at(125)
    assert process.store.memory.limit_bytes < process.store.bytes_max / 2


@pytest.mark.parametrize("count", [40, 170])
def test_a_store_below_the_floor_gives_up_nothing_for_uploads(monkeypatch, count):
    process = UploadTarget(monkeypatch, 32, 25)
    process.write(count)
    process.upload_in_vain(4)
    assert process.store.items == count


def test_a_small_request_evicts_no_more_than_its_size(monkeypatch):
    process = UploadTarget(monkeypatch, 256, 0)
    process.write(200)
    full_bytes = process.store.bytes_used
    process.guard._make_room(process.guard._node.store_usage(), 100 * MIB)
    assert process.store.bytes_used == full_bytes
    process.ledger.bodies.charge("client", 6 * MIB)
    process.guard._make_room(process.guard._node.store_usage(), 100 * MIB)
    assert 4 * MIB < full_bytes - process.store.bytes_used < 8 * MIB


def test_bodies_that_are_only_announced_get_no_more_than_the_process_has_left(monkeypatch):
    process = UploadTarget(monkeypatch, 32, 0)
    for client in range(10):
        process.is_lowered_at(115)
        take(process.ledger.bodies, client, 4 * MIB, is_last=True)
    assert process.ledger.bodies.used_bytes == 16 * MIB


@pytest.mark.parametrize("gaps_mib", [0, 40, 110, 180])
@pytest.mark.parametrize("frees_pages", [True, False])
def test_bulk_work_gets_the_memory_that_gaps_hold_for_at_most_its_own_size(monkeypatch, gaps_mib, frees_pages):
    process = Process(monkeypatch, Settings(memory=1024 * MIB), system_bytes=2 << 30, memory=1024 * MIB)
    store, ledger = process.store, process.ledger
    store.memory.hint_bytes = 860 * MIB  # In place of entries, which the test would have to allocate.
    record = pack_record(HybridLogicalClock("n1").stamp(1000), bytes(MIB))
    for key in [b"%d" % number for number in range(170)]:
        store.apply(key_slot(key), key, record, 1000)
    full_bytes = store.bytes_used

    def private_bytes():
        return (56 + gaps_mib) * MIB + (store.bytes_used if frees_pages else full_bytes) + ledger.bodies.used_bytes

    monkeypatch.setattr(memory_guard.heap, "private_bytes", private_bytes)
    for _attempt in range(2):
        for _ in range(160):
            process.adjust()
            take(ledger.bodies, "client", MIB * (ledger.bodies.used_bytes < 128 * MIB))
        assert ledger.bodies.used_bytes == 128 * MIB
        assert take(ledger.responses, "client", 120 * MIB) == (frees_pages or gaps_mib <= 40)
        ledger.bodies.release("client")
        ledger.responses.release("client")
    assert full_bytes - store.bytes_used <= (0 if gaps_mib <= 40 else gaps_mib - 60 if frees_pages else 130) * MIB


def test_buffers_borrow_what_the_store_does_not_use_and_the_store_does_not_grow_into_it(monkeypatch):
    process = Process(monkeypatch, Settings(memory=192 * MIB))
    total, store = process.ledger.total, process.store
    assert not process.is_lowered_at(60)
    assert total.bytes_max == total.planned_bytes + store.bytes_max - store.bytes_used
    process.ledger.responses.add(2 * total.bytes_max)
    assert process.is_lowered_at(130)
    assert store.memory.limit_bytes == store.bytes_used


@pytest.mark.parametrize(("value_mib", "needed"), [(1, []), (64, [1024])])
def test_a_node_names_the_memory_that_its_largest_values_need(monkeypatch, value_mib, needed):
    monkeypatch.setattr(memory_guard, "log", log := Mock())
    Process(monkeypatch, Settings(memory=192 * MIB, value_max=value_mib * MIB))
    assert [call.kwargs["needed_mib"] for call in log.warning.mock_calls] == pytest.approx(needed, abs=10)


@pytest.mark.smoke
async def test_the_memory_of_a_state_file_is_returned_while_it_is_checked(monkeypatch):
    store, trimmed_at = Cache().store, []
    monkeypatch.setattr(memory_guard, "CALM_PERIOD_S", 0)
    monkeypatch.setattr(memory_guard.heap, "private_bytes", lambda: 1 << 20)
    monkeypatch.setattr(memory_guard.heap, "trim", lambda: trimmed_at.append(store.memory.restored_bytes >> 20))
    guard = guard_of(Settings(), store, MemoryLedger(Settings()), 1)
    task = asyncio.create_task(guard.run())
    for mebibytes in 0, 40, 30, 20, 10, 0, 0:
        store.memory.restored_bytes = mebibytes << 20
        guard.tick(0, 0)
        await asyncio.sleep(0)
    task.cancel()
    assert trimmed_at == [20, 0]


@pytest.mark.parametrize(("cpu_share", "buffer_mib", "count"), [(0, 0, 3), (0.2, 0, 24), (0, 2, 24)])
async def test_only_a_process_at_rest_is_measured_less_often_than_at_each_tick(
    cpu_share, buffer_mib, count, monkeypatch
):
    process, measure = Process(monkeypatch, Settings()), Mock(return_value=MIB)
    monkeypatch.setattr(memory_guard.heap, "private_bytes", measure)
    task = asyncio.create_task(process.guard.run())
    for tick in range(24):
        process.ledger.total.peak_bytes = buffer_mib * MIB
        process.guard.tick(tick / 8, cpu_share * tick / 8)
        await asyncio.sleep(0)
    task.cancel()
    assert measure.call_count == count


@pytest.mark.parametrize("memory_mib", [16, 1536, 4096])
def test_a_process_at_its_limit_still_has_memory_for_a_large_command_and_a_long_reply(monkeypatch, memory_mib):
    process = Process(monkeypatch, Settings(memory=memory_mib * MIB))
    assert process.is_lowered_at(1024)
    assert request_bytes_max(process.ledger) >= 32 * MIB
    assert take(process.ledger.bodies, "client", 9 * MIB)


@pytest.mark.parametrize(("private_mib", "evicts"), [(315, False), (335, True)])
def test_below_the_hard_limit_only_writes_evict(monkeypatch, private_mib, evicts):
    process = Process(monkeypatch, Settings(memory=192 * MIB))
    store, clock = process.store, HybridLogicalClock("n1")

    def write(key):
        store.apply(key_slot(key), key, pack_record(clock.stamp(1000), bytes(store.bytes_max // 50)), 1000)

    for number in range(60):
        write(b"%d" % number)
    before = store.items
    assert process.is_lowered_at(private_mib)
    store.expire(1000, 100)
    assert (store.items < before) == evicts
    write(b"more")
    assert store.items < before - 5


async def test_defragmentation_evicts_nothing_from_a_full_store(monkeypatch):
    monkeypatch.setattr("zephyr.store.defragmentation.SLICE_OBJECTS", 50)
    monkeypatch.setattr(memory_guard, "SLICE_PAUSE_S", 0)
    process = Process(monkeypatch, Settings(memory=192 * MIB))
    store, clock = process.store, HybridLogicalClock("n1")
    for number in range(400):
        key = b"{%d}%d" % divmod(number, 5)
        store.apply(key_slot(key), key, pack_record(clock.stamp(1000), b"value"), 1000)
    store.memory.bytes_max = store.bytes_max = store.bytes_used
    process.is_lowered_at(100)
    compacting = asyncio.create_task(process.guard._compact(0))
    while not compacting.done():
        await asyncio.sleep(0)
        store.expire(1000, 100)
        assert process.ledger.total.is_defragmenting != compacting.done()
    await compacting
    assert (store.items, store.memory.grace_bytes) == (400, 0)


@pytest.mark.parametrize(("is_wanted", "freed_mib", "count"), [(False, 8, 0), (True, 8, 3), (True, 0, 1)])
async def test_a_request_starts_defragmentation_below_the_soft_limit_for_as_long_as_that_helps(
    monkeypatch, is_wanted, freed_mib, count
):
    process, passes = Process(monkeypatch, Settings(memory=192 * MIB)), []

    def compact(_ballast_bytes_max):
        passes.append(process.ledger.total.is_defragmenting)
        process.private_bytes -= freed_mib * MIB
        return iter(())

    monkeypatch.setattr(process.guard._driver, "compact_store", compact)
    process.private_bytes = 200 * MIB
    task = asyncio.create_task(process.guard.run())
    for tick in range(3):
        process.ledger.total.wants_defragmentation = is_wanted
        process.guard.tick(tick, 0)
        await asyncio.sleep(0)
    task.cancel()
    assert (passes, process.ledger.total.wants_defragmentation) == ([True] * count, False)


async def test_defragmentation_frees_the_names_that_the_interpreter_has_cached(monkeypatch):
    """Each JSON decoder leaves such names behind, and each of them can pin an arena."""
    process = Process(monkeypatch, Settings(memory=192 * MIB))
    names = [f"name_{number}" for number in range(100)]
    unshared = sum(map(sys.getrefcount, names))
    assert not any(hasattr(process, name) for name in names)
    await process.guard._compact(0)
    assert sum(map(sys.getrefcount, names)) == unshared


def test_the_limits_are_in_order_and_within_the_formula_at_each_size():
    for memory_mib in range(1, 8192, 7):
        soft, hard, usable = memory_guard.resident_limits(Settings(memory=memory_mib * MIB), 1 << 50)
        assert memory_guard.PRIVATE_BYTES + memory_mib * MIB < soft < hard <= usable < (100 + memory_mib * 4 / 3) * MIB
