"""Scans on whole nodes in virtual time: a successful page omits no key, whatever the ring does meanwhile."""

import pytest

from tests.support.simulation.membership import rings, write_all
from zephyr.chaos.sim.world.simulator import Simulation
from zephyr.protocol.model import ScanCursor, ScanPage, ScanRequest, WriteRequest
from zephyr.replication.queries.scan_part import key_rank
from zephyr.ring.slots import key_slot

FIRST_PAGE = ScanRequest(b"", 20, ScanCursor(0, b""))
KEYS = [b"key-%d" % number for number in range(1500)]


def omitted(page: ScanPage, keys: list[bytes]) -> set[bytes]:
    """Return the keys that lie before the cursor of a page, and are not in it."""
    if page.failure is not None:
        return set()
    end = page.cursor.slot, page.cursor.rank, page.cursor.after_key
    return {key for key in keys if (key_slot(key), key_rank(key), key) <= end} - set(page.keys)


def scan(cluster: Simulation, node_id: str) -> ScanPage:
    asked = cluster.submit(node_id, FIRST_PAGE)
    cluster.until(lambda: asked in cluster.surveys, poll_s=0.01)
    return cluster.surveys[asked]


@pytest.mark.nightly
@pytest.mark.parametrize("without_etcd", [(), ("n1",)])
def test_scans_neither_fail_nor_omit_keys_while_five_nodes_grow_to_ten(cluster, without_etcd):
    keys = sorted(KEYS, key=key_slot)[:100]
    write_all(cluster, b"value", keys)
    cluster.cut_etcd(*without_etcd)
    for number in range(6, 11):
        cluster.start(f"n{number}")
    pages = []
    while (len(cluster.node("n1").record.ids), cluster.node("n1").record.step) != (10, "settled"):
        pages.append(scan(cluster, "n1"))
        cluster.wait(0.02)
        assert cluster.now_s < 30, "the change ends"
    assert [len(omitted(page, keys)) for page in pages] == [0] * len(pages)
    assert [page.detail for page in pages if page.failure] == []


def test_members_that_were_removed_while_cut_off_list_nothing(cluster):
    cluster.split("n4", "n5")
    cluster.cut_etcd("n4", "n5")
    cluster.wait(30)
    assert rings(cluster)["n1"] == ["n1", "n2", "n3"]
    ring = cluster.node("n4").ring
    key = next(key for key in KEYS if {"n4", "n5"} <= set(ring.owners(key_slot(key))))
    assert cluster.ask("n1", WriteRequest(key, b"value"), wait_s=3).failure is None
    asked = cluster.submit("n4", ScanRequest(b"", 10, ScanCursor(key_slot(key), b"")))
    cluster.wait(3)
    assert cluster.surveys[asked].failure is not None


def test_a_scan_that_lacks_owners_names_those_that_are_absent(cluster):
    absent = [node_id for node_id in cluster.node("n1").ring.owners(0) if node_id != "n1"][:2]
    cluster.cut_etcd(*rings(cluster))
    cluster.split(*absent)
    cluster.wait(10)
    detail = scan(cluster, "n1").detail
    assert sorted(detail.partition("; absent: ")[2].split(", ")) == sorted(absent), detail
