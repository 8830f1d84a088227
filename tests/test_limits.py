"""Each node reads every frame that a peer with the same settings makes, however small its values are."""

from itertools import count

import pytest
from hypothesis import given
from hypothesis import strategies as st

from zephyr.config import KEY_BYTES_MAX, MEMBERS_MAX, Settings
from zephyr.protocol.events import SendPeer
from zephyr.protocol.limits import (
    BUFFERS,
    BUFFERS_EXCESS_MAX,
    GHOST_BYTES,
    LARGEST_VALUES_AT_ONCE,
    STORE_SHARE_MIN,
    frame_bytes_max,
    memory_shares,
)
from zephyr.protocol.model import RING_VERSION_BYTES, Instant
from zephyr.protocol.peer import Operation, Status, encode_reply, encode_request
from zephyr.replication.frames import Frames
from zephyr.replication.replica import Replica
from zephyr.replication.survey import Survey
from zephyr.ring.record import ClusterShape, Place, decode_record, first_record
from zephyr.ring.ring import RingMember, build_ring
from zephyr.ring.slots import key_slot
from zephyr.store.record import HybridLogicalClock, pack_record
from zephyr.store.store import Store

NOW = Instant(1000.0, 1_700_000_000_000)
SETTINGS = Settings(id="n1", value_max=1)
SMALLEST = frame_bytes_max(SETTINGS.value_max)


def long_keys(count: int) -> list[bytes]:
    return [b"%d" % number + b"k" * (KEY_BYTES_MAX - 4) for number in range(1000, 1000 + count)]


@pytest.fixture
def replica():
    clock = HybridLogicalClock("n1")
    store = Store(
        memory_bytes_max=SETTINGS.memory,
        tombstone_bytes_max=1 << 20,
        tombstone_grace_ms=1000,
        ghosts_max=1000,
        eviction=SETTINGS.eviction,
        slot_of=key_slot,
    )
    replica = Replica(SETTINGS, build_ring([RingMember("n1")], 3, 16), store, clock, lambda _slot: True)
    for key in long_keys(1000):
        replica.write(key_slot(key), key, pack_record(clock.stamp(NOW.unix_ms), b"v" * 1000), NOW)
    return replica


def test_a_batch_of_writes_fits_into_frames_that_a_peer_reads():
    record = pack_record(bytes(16), b"v" * 2048)
    calls = [SendPeer("n2", call_id, Operation.WRITE, (b"k", record), 2000.0) for call_id in range(600)]
    sent = Frames().gather(calls, count(1000).__next__, NOW)
    assert sum(len(call.arguments) for call in sent) == 600
    for call in sent:
        assert len(encode_request(1, call.operation, bytes(RING_VERSION_BYTES), 1, call.arguments)) <= SMALLEST


def test_the_answer_to_a_batch_of_reads_fits_into_a_frame_that_a_peer_reads(replica):
    calls = tuple((int(Operation.READ), (key,)) for key in long_keys(512))
    status, payload = replica.serve(Operation.MANY, calls, b"", NOW)
    assert status == Status.OK
    assert len(encode_reply(1, status, payload)) <= SMALLEST


def test_a_page_of_the_longest_keys_fits_into_a_frame_that_a_peer_reads(replica):
    survey = Survey(SETTINGS, replica, ask_for_ring=lambda *_: None)
    status, payload = survey.serve_list((0, b"", 2048, b"", 1000), replica.version, NOW)
    assert status == Status.OK
    assert len(payload[0]) > 100
    assert len(encode_reply(1, status, payload)) <= SMALLEST


def test_the_record_of_the_largest_ring_fits_into_a_frame_that_a_peer_reads():
    places = [Place(f"{number:064}", 1.234567, "z" * 64, 0) for number in range(MEMBERS_MAX)]
    record = first_record(NOW.unix_ms, places, ClusterShape(7, 4096), "n" * 64, "\u20ac" * 1000)
    assert decode_record(record.text).version == record.version
    assert len(encode_reply(1, Status.OK, (record.text,))) <= SMALLEST


@given(memory=st.integers(1 << 20, 1 << 40), value_max=st.integers(1, 64 << 20))
def test_all_that_a_node_keeps_fits_into_its_memory(memory: int, value_max: int):
    shares = memory_shares(Settings(id="n1", memory=memory, value_max=value_max))
    ghosts_bytes = shares.ghosts_max * GHOST_BYTES
    assert shares.store + ghosts_bytes <= memory
    assert shares.store >= int(memory * STORE_SHARE_MIN)
    assert shares.tombstones + shares.hints <= shares.store / 2
    assert shares.buffer >= LARGEST_VALUES_AT_ONCE * value_max
    if shares.store > memory * STORE_SHARE_MIN:
        assert shares.store + ghosts_bytes + BUFFERS * shares.buffer <= memory * (1 + BUFFERS_EXCESS_MAX)


def test_from_64_mib_on_nearly_all_is_left_to_values_of_usual_size():
    assert memory_shares(Settings(id="n1", memory=64 << 20)).store > 0.88 * (64 << 20)
    assert memory_shares(Settings(id="n1", memory=256 << 20)).store > 0.93 * (256 << 20)
