"""Which ring record a state folder keeps, and which one a node resumes."""

from dataclasses import replace

import pytest

from zephyr.config import Settings
from zephyr.membership.kept_ring import KeptRing, pack
from zephyr.protocol.events import Departure, KeepRing
from zephyr.protocol.model import CLUSTER_VERSION_MAX, Instant
from zephyr.ring.record import Place, ReplicationConfig, first_record

SETTINGS = Settings(id="n1", cluster="shop", etcd=(), state_dir="state")
NOW = Instant(0.0, 1_700_000_000_000)


def place(node_id):
    return Place(node_id, 1.0, "", 0)


def founded(cluster_id="07ca176317c314fe"):
    places, config = map(place, ("n1", "n2", "n3")), ReplicationConfig(3, 8)
    return first_record(
        NOW.unix_ms, places, config, "n1", "", cluster_version=CLUSTER_VERSION_MAX, cluster_id=cluster_id
    )


def changed(record, **change):
    return record.next("n1", "", **change).advance("n1").advance("n1")


FIRST = founded()
SHRUNK = changed(FIRST, remove=["n3"])
FILE = pack(SHRUNK, "shop")


def started(file=FILE, *, saved=None, version_max=CLUSTER_VERSION_MAX, **settings):
    """Return the subject, and its warnings."""
    kept = KeptRing(replace(SETTINGS, **settings), version_max)
    if saved is not None:
        kept.on_state_file(Departure("n1", saved.cluster_id, "", saved.text, NOW.unix_ms))
    return kept, [note.entry.detail.partition("ignored: ")[2] for note in kept.on_found(file, NOW)]


def test_the_next_process_resumes_the_record_that_was_adopted_last():
    [effect] = KeptRing(SETTINGS, CLUSTER_VERSION_MAX).on_adopted(SHRUNK)
    kept, warnings = started(effect.file)
    assert (kept.record.text, warnings) == (SHRUNK.text, [])


def test_a_record_of_another_cluster_is_ignored_with_a_warning():
    kept, warnings = started(cluster="blog")
    assert (kept.record, warnings) == (None, ["it is of --cluster 'shop'"])


def test_a_file_that_is_cut_short_or_has_any_wrong_byte_is_ignored_with_a_warning():
    for at in range(len(FILE)):
        for file in FILE[:at], FILE[:at] + bytes([FILE[at] ^ 1]) + FILE[at + 1 :]:
            kept, warnings = started(file)
            assert (kept.record, warnings) == (None, ["it is damaged"])


def test_a_record_of_a_later_release_is_ignored_with_a_warning():
    kept, warnings = started(version_max=CLUSTER_VERSION_MAX - 1)
    assert (kept.record, warnings) == (None, ["another release has written it"])


@pytest.mark.parametrize("saved", [changed(SHRUNK, remove=["n2"]), founded("5f0e3a1c9b7d2468")], ids=["later", "other"])
def test_a_record_that_the_state_file_has_outdated_is_not_resumed(saved):
    assert started(saved=saved)[0].record is None
    assert started(saved=FIRST)[0].record is not None


def test_with_etcd_no_record_is_resumed_or_kept():
    kept, warnings = started(etcd=("etcd:2379",))
    assert (kept.record, warnings) == (None, [])
    assert (kept.on_adopted(FIRST), kept.on_adopted(SHRUNK)) == ([KeepRing(b"")], [])


def test_the_kept_record_replaces_an_earlier_one_that_a_peer_offers_and_no_later_one():
    kept, _ = started()
    later = changed(SHRUNK, put=[place("n4")])
    assert (kept.newest(FIRST), kept.newest(later)) == (kept.record, later)


def test_the_kept_record_does_not_replace_a_ring_that_has_gone_on_without_its_members():
    theirs = FIRST.next("n3", "", lost=["n1", "n2"])
    kept, _ = started()
    assert kept.record.version > theirs.version
    assert kept.newest(theirs) is theirs


@pytest.mark.parametrize("etcd", [(), ("etcd:2379",)])
def test_the_record_of_a_state_file_replaces_an_earlier_one_until_the_node_has_a_ring(etcd):
    kept, _ = started(b"", saved=SHRUNK, etcd=etcd)
    assert kept.newest(FIRST).text == SHRUNK.text
    kept.on_adopted(FIRST)
    assert kept.newest(FIRST) is FIRST
