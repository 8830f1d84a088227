"""Golden bytes of the ring record in a state folder. Never change or regenerate those files."""

from dataclasses import replace
from pathlib import Path

from zephyr.chaos.sim.nemesis.faults import SETTINGS
from zephyr.chaos.sim.world.network import EPOCH_UNIX_MS
from zephyr.chaos.sim.world.simulator import Simulation
from zephyr.membership.kept_ring import pack, unpack

GOLDEN = Path(__file__).with_name("kept_ring_1.ring").read_bytes()
UNFINISHED = Path(__file__).with_name("52647744.ring").read_bytes()
"""What a node of release 0.10.0 has kept in a cluster at version 9."""


def test_format_1_is_read_and_written():
    record = unpack(GOLDEN, "shop")
    assert (record.cluster_id, record.cluster_version, record.number) == ("07ca176317c314fe", 10, 2)
    assert (record.step, record.ids, record.holder_ids) == ("copy", ("n1", "n2", "n3", "n4"), ("n1", "n2", "n3"))
    assert pack(record, "shop") == GOLDEN


def test_a_record_below_the_oldest_spoken_version_is_read_and_written_unchanged():
    record = unpack(UNFINISHED, "shop")
    assert (record.cluster_id, record.cluster_version, record.ids) == ("19ca1f70e06cf995", 9, ("n1", "n2", "n3"))
    assert pack(record, "shop") == UNFINISHED


def test_nodes_that_have_only_that_record_resume_its_cluster():
    record = unpack(UNFINISHED, "shop")
    simulation = Simulation(1, settings=replace(SETTINGS, cluster="shop", etcd=(), join=("n1:79",), state_dir="state"))
    for node_id in record.ids:
        simulation.ring_files[node_id] = UNFINISHED
        simulation.clock_offsets_ms[node_id] = 1_799_457_901_472 - EPOCH_UNIX_MS
    simulation.start_nodes(*record.ids)
    simulation.until(lambda: simulation.is_serving([*record.ids]), poll_s=0.1)
    simulation.wait(1)
    for node_id in record.ids:
        resumed = simulation.node(node_id).record
        assert (resumed.cluster_id, resumed.ids) == (record.cluster_id, record.ids)
