"""Listings of groups on whole nodes: replicas that differ, and the bounds of a page."""

from tests.support.simulation.cluster import start_cluster
from zephyr.protocol.keys import record_key
from zephyr.protocol.limits import LIST_PAGE_BYTES_MAX
from zephyr.protocol.model import ScanCursor, ScanRequest, UpdateRequest
from zephyr.replication.queries import scan_part
from zephyr.ring.slots import key_slot


def run(cluster, *commands, at="n1"):
    request = UpdateRequest(record_key(16, commands[0][1]), "commands", commands=[*map(list, commands)])
    assert cluster.ask(at, request, wait_s=3).failure is None


def page(cluster, node_id, prefix=b"", cursor=None, **options):
    cursor = cursor or ScanCursor(key_slot(b"t"), b"")
    ticket = cluster.submit(node_id, ScanRequest(prefix, 100, cursor, database=16, **options))
    cluster.until(lambda: ticket in cluster.surveys, poll_s=0.001)
    assert cluster.surveys[ticket].failure is None
    return cluster.surveys[ticket]


def test_a_listing_shows_only_the_newest_version_of_a_group():
    cluster = start_cluster(3)
    first, _, stale = cluster.node("n1").ring.owners(key_slot(b"t"))
    run(cluster, [b"set", b"old{t}", b"1"], [b"set", b"kept{t}", b"1"])
    cluster.wait(0.5)
    cluster.split(stale)
    run(cluster, [b"del", b"old{t}"], [b"set", b"new{t}", b"1"], at=first)
    cluster.heal()
    assert sorted(page(cluster, stale).keys) == [b"kept{t}", b"new{t}"]
    assert page(cluster, stale, b"old").keys == page(cluster, stale, b"old{t}").keys == ()
    assert b"old{t}" in cluster.node(stale).store.entries(key_slot(b"t"))[record_key(16, b"{t}")], "it is still stale"


def test_a_page_has_whole_groups_and_only_its_first_exceeds_the_limit_of_bytes():
    cluster = start_cluster(1)
    tags = [tag for tag in (b"%d" % number for number in range(100_000)) if key_slot(tag) == key_slot(b"t")][:3]
    for tag in tags:
        run(cluster, *[[b"set", b"{%b}%016000d" % (tag, number), b"1"] for number in range(10)])
    pages = [page(cluster, "n1")]
    while pages[-1].cursor is not None:
        pages.append(page(cluster, "n1", cursor=pages[-1].cursor))
    assert [len(found.keys) for found in pages] == [10, 10, 10]
    assert LIST_PAGE_BYTES_MAX < 20 * 16_000


def test_a_count_reads_only_the_slots_that_have_groups(monkeypatch):
    cluster = start_cluster(1)
    run(cluster, [b"set", b"a{t}", b"1"], [b"set", b"b{t}", b"1"])
    plain = next(
        name for name in (b"%d" % number for number in range(999)) if 0 < key_slot(name) - key_slot(b"t") < 400
    )
    run(cluster, [b"set", plain, b"1"])
    read, by_name = [], scan_part._by_name
    monkeypatch.setattr(scan_part, "_by_name", lambda entries, *rest: read.extend(entries) or by_name(entries, *rest))
    assert page(cluster, "n1", is_counting=True).count == 3
    assert read == [record_key(16, b"{t}")]
