"""The files that nodes of releases 0.3.0 to 0.10.0 have saved load whole. Never change or regenerate those files."""

import functools
from dataclasses import replace
from pathlib import Path

import pytest

from zephyr.chaos.sim.nemesis.faults import SETTINGS
from zephyr.chaos.sim.world.network import EPOCH_UNIX_MS
from zephyr.chaos.sim.world.simulator import Simulation
from zephyr.protocol.keys import record_key
from zephyr.redis.requests import replies_for, request_for
from zephyr.replication.loss.completeness import COMPLETE, pack_completeness
from zephyr.ring.slots import key_slot
from zephyr.store.record import record_content_type
from zephyr.store.removals import DELETED, EXPIRED, removal_cause, tombstone_removal
from zephyr.store.state_file import StateReader

SAVED_UNIX_MS = {
    "db55e03d": 1_798_306_716_897,
    "9fef630c": 1_798_417_270_584,
    "28e12a76": 1_798_592_334_620,
    "284a5ee9": 1_798_770_494_227,
    "76cc7dd4": 1_798_920_202_133,
    "cea3abf1": 1_799_033_597_180,
    "c3d0ceb2": 1_799_104_714_737,
    "52647744": 1_799_458_157_863,
}
COUNTS = {
    "db55e03d": (14, 3, 3),
    "9fef630c": (19, 6, 6),
    "28e12a76": (19, 6, 6),
    "284a5ee9": (20, 6, 6),
    "76cc7dd4": (20, 6, 6),
    "cea3abf1": (21, 6, 6),
    "c3d0ceb2": (22, 6, 6),
    "52647744": (22, 6, 6),
}
"""Values, tombstones and large collections."""
SIZES = {b"small": 3, b"large": 600}


def since(first):
    """Run a test on the files of this release and of the later ones."""
    commits = [*SAVED_UNIX_MS]
    return pytest.mark.parametrize("release", commits[commits.index(first) :], indirect=True)


@pytest.fixture(scope="module", params=SAVED_UNIX_MS)
def release(request):
    return request.param


@pytest.fixture
def restored(release):
    return started(release)


@functools.cache
def started(release):
    """Start the only node of that cluster, a minute after it has stopped."""
    simulation = Simulation(1, settings=replace(SETTINGS, etcd=(), state_dir="state", redis="6379"))
    simulation.files["n1"] = Path(__file__).with_name(f"{release}.state").read_bytes()
    simulation.clock_offsets_ms["n1"] = SAVED_UNIX_MS[release] + 60_000 - EPOCH_UNIX_MS
    simulation.start("n1")
    simulation.run_until(10)
    return simulation


def ask(simulation, command, database=0):
    block = [command.split()]
    request = request_for(record_key(database, block[0][1]), block, SETTINGS.value_max)
    outcome = simulation.ask("n1", request, wait_s=0.01)
    return replies_for(request, block, outcome, simulation.instant("n1").unix_ms, SETTINGS.value_max)[0]


def stored(simulation, key):
    return simulation.node("n1").store.stored(key_slot(key), key)


def test_nothing_is_lost(restored, release):
    node = restored.node("n1")
    assert node.status(restored.instant("n1")).state_file.losses == ()
    assert (node.store.items, node.store.tombstones, len(node.store.bodies.holdings)) == COUNTS[release]


@pytest.mark.parametrize("database", [0, 1, 15])
def test_strings_keep_their_values_and_ttls(restored, database):
    commands = (b"get text", b"ttl text", b"get expiring", b"get deleted", b"ttl expiring")
    *replies, ttl_s = (ask(restored, command, database) for command in commands)
    assert replies == [b"in %d" % database, -1, b"soon", None]
    assert 520 < ttl_s <= 530


@pytest.mark.parametrize("name", SIZES)
def test_collections_keep_their_members(restored, name):
    numbers = {b"m%d" % number: number for number in range(1, SIZES[name])}
    assert ask(restored, b"hgetall %b-hash" % name) == {member: b"%d" % number for member, number in numbers.items()}
    for kind, count, look_up, expected in (
        (b"set", b"scard", b"smismember", [1] * len(numbers)),
        (b"zset", b"zcard", b"zmscore", list(numbers.values())),
    ):
        assert ask(restored, b"%b %b-%b" % (count, name, kind)) == len(numbers)
        assert ask(restored, b"%b %b-%b %b" % (look_up, name, kind, b" ".join(numbers))) == expected


def test_the_other_values_are_there(restored):
    assert (ask(restored, b"lrange list 0 -1"), ask(restored, b"get counter")) == ([b"a", b"b"], b"7")
    assert 520 < ask(restored, b"ttl large-hash") <= 530


@since("9fef630c")
def test_collections_that_were_copied_renamed_or_cut_keep_their_members(restored):
    assert ask(restored, b"hgetall copied-hash") == ask(restored, b"hgetall large-hash")
    assert ask(restored, b"smembers moved-set") == ask(restored, b"smembers large-set")
    assert ask(restored, b"zrange cut-zset 0 -1") == [b"m%d" % number for number in range(1, SIZES[b"large"])]


@since("9fef630c")
def test_what_was_gone_stays_gone_and_tombstones_keep_their_causes(restored):
    assert [ask(restored, b"get %b" % key, 2) for key in (b"flushed", b"after-flush")] == [None, b"b"]
    assert [ask(restored, b"exists %b" % key) for key in (b"expired", b"retold", b"former-set")] == [0, 0, 0]
    records = [stored(restored, key) for key in (b"deleted", b"retold")]
    assert [removal_cause(tombstone_removal(record)) for record in records] == [DELETED, EXPIRED]


@since("9fef630c")
def test_a_value_keeps_its_http_headers(restored):
    assert record_content_type(stored(restored, b"page")) == b"text/html\r\nContent-Encoding: br"


@since("284a5ee9")
def test_a_compressed_value_stays_compressed(restored):
    assert len(stored(restored, b"compressed")) < 1000
    assert ask(restored, b"getrange compressed 0 -1") == b"a page " * 1000


@since("cea3abf1")
def test_the_longest_key_keeps_its_value(restored):
    assert ask(restored, b"get " + b"k" * 16384) == b"long"


@since("c3d0ceb2")
def test_a_group_keeps_its_keys_and_their_ttls(restored):
    commands = (b"get {t}text", b"ttl {t}text", b"hgetall {t}hash", b"get {t}deleted", b"ttl {t}expiring")
    *replies, ttl_s = (ask(restored, command, 16) for command in commands)
    assert replies == [b"grouped", -1, {b"a": b"1"}, None]
    assert 520 < ttl_s <= 530


@since("52647744")
def test_the_proofs_say_that_the_only_copy_is_complete(release):
    reader = StateReader(lambda *_: True, lambda *_: None)
    reader.feed(Path(__file__).with_name(f"{release}.state").read_bytes())
    assert reader.finish().departure.completeness == bytes([pack_completeness(COMPLETE, 1)])
