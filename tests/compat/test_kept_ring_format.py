"""Golden bytes of the ring record in a state folder. Never change or regenerate that file."""

from pathlib import Path

from zephyr.membership.kept_ring import pack, unpack

GOLDEN = Path(__file__).with_name("kept_ring_1.ring").read_bytes()


def test_format_1_is_read_and_written():
    record = unpack(GOLDEN, "shop")
    assert (record.cluster_id, record.cluster_version, record.number) == ("07ca176317c314fe", 10, 2)
    assert (record.step, record.ids, record.holder_ids) == ("copy", ("n1", "n2", "n3", "n4"), ("n1", "n2", "n3"))
    assert pack(record, "shop") == GOLDEN
