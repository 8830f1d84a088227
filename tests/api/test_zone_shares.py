"""The estimate of the members' shares, against the real ring."""

import pytest

from zephyr.diagnosis.zones import overloaded, shares
from zephyr.ring.ring import RingMember, build_ring


def members(*sizes, last_weight=1.0):
    zones = [f"z{zone}" for zone, size in enumerate(sizes) for _ in range(size)]
    return tuple(RingMember(f"n{n}", last_weight if n == len(zones) else 1.0, zone) for n, zone in enumerate(zones, 1))


@pytest.mark.parametrize("sizes", [(2, 2, 1), (4, 1), (8, 2), (6, 1, 1, 1), (2, 2, 2, 1), (5,), (1, 1)], ids=str)
@pytest.mark.parametrize(("replicas", "weight"), [(2, 1.0), (3, 1.0), (3, 2.0)])
def test_the_estimate_is_near_the_rings_shares(sizes, replicas, weight):
    listed = members(*sizes, last_weight=weight)
    real = build_ring(listed, replicas, 1024).shares()
    assert shares(listed, replicas) == pytest.approx([real[member.id][1] for member in listed], rel=0.15)


@pytest.mark.parametrize("sizes", [(5,), (2, 2, 2), (1, 1, 1), (2, 1), (2, 1, 1), (3, 3, 2), (3, 3), (1,) * 7], ids=str)
def test_zones_that_are_nearly_even_are_not_reported(sizes):
    assert overloaded(members(*sizes), 3) == []


def test_a_weight_that_evens_the_zones_out_ends_the_report():
    assert [(item.zone, item.ids) for item in overloaded(members(2, 2, 1), 3)] == [("z2", ["n5"])]
    assert overloaded(members(2, 2, 1, last_weight=2.0), 3) == []
