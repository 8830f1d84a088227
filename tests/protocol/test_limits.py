"""Each node reads every frame that a peer with the same settings makes, however small its values are."""

from hypothesis import given
from hypothesis import strategies as st

from zephyr.config import MEMBERS_MAX, Settings
from zephyr.protocol.frames import encode_reply
from zephyr.protocol.limits import (
    GHOST_BYTES,
    STORE_SHARE_MIN,
    frame_bytes_max,
    memory_shares,
)
from zephyr.protocol.model import Instant
from zephyr.protocol.peer import Status
from zephyr.ring.record import Place, ReplicationConfig, decode_record, first_record

NOW = Instant(1000.0, 1_700_000_000_000)
SETTINGS = Settings(id="n1", value_max=1)
SMALLEST = frame_bytes_max(SETTINGS.value_max)


def test_the_record_of_the_largest_ring_fits_into_a_frame_that_a_peer_reads():
    places = [Place(f"{number:064}", 1.234567, "z" * 64, 0) for number in range(MEMBERS_MAX)]
    record = first_record(NOW.unix_ms, places, ReplicationConfig(7, 4096), "n" * 64, "\u20ac" * 1000)
    assert decode_record(record.text).version == record.version
    assert len(encode_reply(1, Status.OK, (record.text,))) <= SMALLEST


@given(memory=st.integers(1 << 20, 1 << 40), value_max=st.integers(1, 64 << 20))
def test_all_that_a_node_keeps_fits_into_its_memory(memory: int, value_max: int):
    shares = memory_shares(Settings(id="n1", memory=memory, value_max=value_max))
    ghosts_bytes = shares.ghosts_max * GHOST_BYTES
    assert shares.store + ghosts_bytes <= memory
    assert shares.store >= int(memory * STORE_SHARE_MIN)
    assert shares.tombstones + shares.hints <= shares.store / 2


def test_from_64_mib_on_nearly_all_is_left_to_values_of_usual_size():
    assert memory_shares(Settings(id="n1", memory=64 << 20)).store > 0.88 * (64 << 20)
    assert memory_shares(Settings(id="n1", memory=256 << 20)).store > 0.93 * (256 << 20)
