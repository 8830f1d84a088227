"""Encrypted clusters in virtual time: the replay window must not keep out a restarted process."""

import pytest

from zephyr.chaos.sim.world.gossip_world import GossipWorld
from zephyr.protocol.keyring import Keyring

HOUR_MS = 3_600_000


@pytest.mark.parametrize("keyring", [None, Keyring((bytes(32),))], ids=["plain", "encrypted"])
@pytest.mark.parametrize("away_s", [0.0, 10.0])
def test_a_process_that_restarts_with_its_clock_set_back_is_a_member_again(keyring, away_s):
    world = GossipWorld(1, keyring=keyring)
    world.converged_start(5)
    world.run_until(5.0)
    node = world.nodes["n4"]
    world.crash(node)
    world.run_until(5.0 + away_s)
    world.network.clock_offsets_ms[node.host.name] = -HOUR_MS
    world.start("n4", ("10.0.0.0:7946",))
    world.run_until(60.0 + away_s)
    assert world.disagreements() == []
