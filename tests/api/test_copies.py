"""The number of live copies of each slot, against a count slot by slot."""

from collections import Counter
from types import SimpleNamespace

import pytest

from tests.support.api.member_rows import a_row
from zephyr.api.admin.copies import ReplicaCounter, lacking_page
from zephyr.config import SLOTS
from zephyr.documents.cluster import Lacking
from zephyr.documents.peers import passed_on
from zephyr.ring.ring import RingMember, build_ring
from zephyr.ring.transition import SurvivingRing

IDS = ("n1", "n2", "n3", "n4", "n5")
VERSION = bytes(range(16))


def ring_of(ids, replicas=3):
    return build_ring(map(RingMember, ids), replicas, 16)


def a_node(*rings, dead=(), step="settled", lacking=(), is_loading=False):
    rows = [a_row(name, "", gossip="dead" if name in dead else "alive") for name in IDS]
    return SimpleNamespace(
        settings=SimpleNamespace(id="n1"), view=SimpleNamespace(members=rows, version=VERSION),
        record=SimpleNamespace(step=step), is_loading_state=is_loading, rings=rings, lacking_slots=lambda: lacking,
    )  # fmt: skip


def said(name, lacking=(), **values):
    return {
        "id": name, "answered": True, "views": {"ring": {"digest": VERSION[-6:].hex()}},
        "info": {"slots_pending": len(lacking)},
        "lacking": passed_on(lacking_page(a_node(lacking=lacking)), Lacking), **values,
    }  # fmt: skip


def counted(holders_of, replicas=3):
    found = Counter(min(replicas, len(holders_of(slot))) for slot in range(SLOTS))
    return [found[copies] for copies in range(replicas + 1)]


async def count(node, *nodes):
    return await ReplicaCounter(lambda: node).count(nodes)


@pytest.mark.parametrize("replicas", [1, 3, 5])
@pytest.mark.parametrize("dead", [(), ("n4",), ("n2", "n3", "n4")])
async def test_a_dead_owner_is_no_copy(replicas, dead):
    ring = ring_of(IDS, replicas)
    expected = counted(lambda slot: set(ring.owners(slot)).difference(dead), replicas)
    assert await count(a_node(ring, dead=dead), said("n1")) == expected


async def test_a_new_owner_is_a_copy_of_the_slots_that_it_is_known_to_have_fetched():
    after = ring_of(IDS[:4])
    before = SurvivingRing(ring_of(IDS), ("n5",), after)

    def gained(name):
        return [slot for slot in range(SLOTS) if name in after.owners(slot) and name not in before.owners(slot)]

    own, others = gained("n1")[::3], gained("n2")[100:]
    node = a_node(before, after, dead=("n5",), step="copy", lacking=own)
    unknown = {
        "silent": {"id": "n4", "answered": False},
        "no page": said("n4", [1]) | {"lacking": None},
        "an older ring": said("n4", views={"ring": {"digest": "ff"}}),
        "a damaged page": said("n4", [1]) | {"lacking": passed_on({"slots": ["xyz", "0" * 256]}, Lacking)},
    }
    lacks = {"n1": set(own), "n2": set(others), "n3": set(), "n4": set(gained("n4"))}
    expected = counted(lambda slot: [name for name in after.owners(slot) if slot not in lacks[name]])
    assert 0 < expected[2] < SLOTS
    for case, fourth in unknown.items():
        assert await count(node, said("n1", own), said("n2", others), said("n3"), fourth) == expected, case


async def test_the_previous_owners_count_while_a_member_joins():
    node = a_node(ring_of(IDS[:4]), ring_of(IDS), step="copy")
    assert await count(node, said("n1"), said("n5", range(SLOTS))) == [0, 0, 0, SLOTS]


async def test_a_node_that_checks_its_state_file_is_no_copy():
    node = a_node(ring_of(IDS[:3]), is_loading=True)
    assert await count(node, said("n1", [1])) == [0, 0, SLOTS, 0]
