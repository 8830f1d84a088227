"""A file that a node of release 0.3.0 has saved loads whole. Never change or regenerate that file."""

from dataclasses import replace
from pathlib import Path

import pytest

from zephyr.chaos.sim.faults import SETTINGS
from zephyr.chaos.sim.simulator import EPOCH_UNIX_MS, Simulation
from zephyr.protocol.keys import in_database
from zephyr.protocol.model import Outcome
from zephyr.redis.requests import replies_for, request_for

FILE = Path(__file__).with_name("db55e03d.state")
SAVED_UNIX_MS = 1_798_306_716_897
SIZES = {b"small": 3, b"large": 600}


@pytest.fixture(scope="module")
def restored():
    """Start the only node of that cluster, a minute after it has stopped."""
    simulation = Simulation(1, settings=replace(SETTINGS, etcd=(), state_dir="state", redis="6379"))
    simulation.files["n1"] = FILE.read_bytes()
    simulation.clock_offsets_ms["n1"] = SAVED_UNIX_MS + 60_000 - EPOCH_UNIX_MS
    simulation.start("n1")
    simulation.run_until(10)
    return simulation


def ask(simulation, command, database=0):
    block = [command.split()]
    request = request_for(in_database(database, block[0][1]), block, SETTINGS.value_max)
    result = simulation.submit("n1", request)
    simulation.run_until(simulation.now_s + 0.01)
    outcome = result if isinstance(result, Outcome) else simulation.outcomes[result]
    return replies_for(request, block, outcome, simulation.instant("n1").unix_ms, SETTINGS.value_max)[0]


def test_nothing_is_lost(restored):
    node = restored.nodes["n1"].node
    assert node.status(restored.instant("n1")).state_file.losses == ()
    assert (node.store.items, node.store.tombstones, len(node.store.bodies.holdings)) == (14, 3, 3)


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
