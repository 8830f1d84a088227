"""What one store says of why a key has no value, and when it says nothing."""

import pytest

from tests.support.store.builders import GRACE_MS, START_MS, Writer, make, put
from zephyr.config import SLOTS
from zephyr.protocol.model import FlushMark
from zephyr.ring.slots import key_slot
from zephyr.store.record import VERSION_BYTES, pack_record, version_after
from zephyr.store.removals import CAUSES, removal_cause, removal_unix_ms, retold, tombstone_removal

KEY = b"a/key"
SLOT = key_slot(KEY)
UNKNOWN = "unknown", None


class AgedStore:
    """A store that has owned all slots for a while. Times are ms from the start."""

    def __init__(self, **limits):
        self.store, self.writer, self.marks = make("lru", memory=1 << 16, **limits), Writer(), ()
        self.store.watch.begin(range(SLOTS), START_MS - 1)

    def write(self, at_ms, ttl_ms=0, key=KEY):
        put(self.store, key, self.writer.value(START_MS + at_ms, ttl_ms=ttl_ms), START_MS + at_ms)

    def delete(self, at_ms):
        put(self.store, KEY, self.writer.tombstone(START_MS + at_ms), START_MS + at_ms)

    def fill(self, at_ms, count=10):
        for number in range(count):
            put(self.store, b"%d" % number, self.writer.value(START_MS + at_ms, bytes(10_000)), START_MS + at_ms)

    def flush(self, at_ms, prefix=b"a/"):
        mark = FlushMark(prefix, version_after(START_MS + at_ms - 1), START_MS + at_ms + GRACE_MS)
        self.marks = (*[old for old in self.marks if not mark.covers(0, old.prefix)], mark)
        self.store.flush(self.marks)

    def tidy(self, at_ms):
        while self.store.sweep(START_MS + at_ms, 100):
            pass
        self.store.sweep(START_MS + at_ms, 100)
        self.store.expire(START_MS + at_ms, 100)

    def told(self, at_ms):
        mark = self.store.current(SLOT, KEY, START_MS + at_ms, with_removal=True)[1]
        assert mark[:VERSION_BYTES] == self.store.current(SLOT, KEY, START_MS + at_ms)[1]
        removal = mark[VERSION_BYTES:]
        assert removal == self.store.read(SLOT, KEY, START_MS + at_ms)[1]
        return CAUSES[removal_cause(removal)], removal_unix_ms(removal) - START_MS if removal else None


ENDS = {
    "expired": lambda scene, at_ms: scene.write(at_ms - 5, ttl_ms=5),
    "evicted": lambda scene, at_ms: (scene.write(at_ms - 5), scene.fill(at_ms)),
    "deleted": lambda scene, at_ms: (scene.write(at_ms - 5), scene.delete(at_ms)),
    "flushed": lambda scene, at_ms: (scene.write(at_ms - 5), scene.flush(at_ms)),
}


@pytest.mark.parametrize("first", ENDS)
@pytest.mark.parametrize("last", ENDS)
def test_the_last_end_of_a_key_is_named_with_its_time_before_and_after_its_memory_is_freed(first, last):
    scene = AgedStore()
    assert scene.told(0) == UNKNOWN
    for cause, at_ms in ((first, 100), (last, 5000)):
        ENDS[cause](scene, at_ms)
        assert scene.told(at_ms) == (cause, at_ms)
        scene.tidy(at_ms + 2000)
        assert scene.told(at_ms + 2000) == (cause, at_ms)
    scene.store.check_invariants()


@pytest.mark.parametrize("cause", ENDS)
def test_a_new_owner_of_a_slot_names_no_earlier_end(cause):
    scene = AgedStore()
    ENDS[cause](scene, 100)
    scene.store.watch.begin([SLOT], START_MS + (50 if cause == "flushed" else 100))
    assert scene.told(200) == UNKNOWN


@pytest.mark.parametrize("cause", ENDS)
def test_an_earlier_end_does_not_return_when_the_mark_of_a_flush_ends(cause):
    scene = AgedStore()
    ENDS[cause](scene, 100)
    ENDS["flushed"](scene, 200)
    scene.tidy(GRACE_MS + 300)
    assert scene.told(GRACE_MS + 300) == UNKNOWN


def test_repeated_flushes_of_another_prefix_hide_no_cause():
    scene = AgedStore()
    ENDS["expired"](scene, 100)
    scene.flush(200, b"b/")
    scene.flush(300, b"b/")
    assert scene.told(400) == ("expired", 100)


@pytest.mark.parametrize("cause", ["deleted", "flushed"])
def test_a_command_is_not_blamed_once_a_later_write_is_forgotten(cause):
    scene = AgedStore(ghosts=5)
    ENDS[cause](scene, 100)
    scene.fill(200, 30)
    assert scene.told(200) == UNKNOWN
    scene.tidy(GRACE_MS + 300)
    assert scene.told(GRACE_MS + 300) == UNKNOWN


def test_a_tombstone_leaves_its_cause_to_its_ghost():
    scene = AgedStore()
    ENDS["deleted"](scene, 100)
    scene.tidy(GRACE_MS + 200)
    assert (scene.store.tombstones, scene.told(GRACE_MS + 200)) == (0, ("deleted", 100))


def test_a_victim_that_had_expired_or_was_flushed_does_not_count_as_evicted():
    scene = AgedStore()
    ENDS["expired"](scene, 100)
    scene.fill(100)
    assert scene.told(200) == ("expired", 100)
    ENDS["flushed"](scene, 300)
    scene.fill(400)
    scene.tidy(GRACE_MS + 500)
    assert scene.told(GRACE_MS + 500) == UNKNOWN


@pytest.mark.parametrize("way", ["lose", "discard", "refuse", "drop_outdated"])
def test_a_value_that_goes_in_another_way_ends_the_earlier_cause(way):
    scene = AgedStore()
    ENDS["evicted"](scene, 100)
    scene.write(200)
    getattr(scene.store, way)(SLOT, KEY, *[] if way == "lose" else [scene.writer.clock.stamp(START_MS + 300)])
    assert scene.told(400) == UNKNOWN


@pytest.mark.parametrize("value", [b"\1", b"\3\3", bytes(7), b"\xff" * 7, b"\1" * 8])
def test_a_tombstone_with_any_other_value_has_no_cause(value):
    assert tombstone_removal(pack_record(version_after(START_MS), value, tombstone=True)) == retold(value) == b""
