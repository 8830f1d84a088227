"""An owner without the ownership lease may have been replaced, so its checks say nothing of later writes."""

from math import inf

import pytest

from tests.support.replication.one_slot import IDS, OneSlot

pytestmark = pytest.mark.smoke


def end_lease(cluster, *ids):
    for node_id in ids:
        cluster[node_id].repair.transfers.closing.follow_lease(cluster.second + 1, cluster.now)


@pytest.mark.parametrize("write_quorum", ["quorum", "all"])
def test_two_owners_that_are_cut_off_together_verify_nothing_after_the_end_of_their_leases(write_quorum):
    cluster = OneSlot(write_quorum=write_quorum)
    cluster.write(b"value", *IDS)
    cluster.silent.add("n2")
    end_lease(cluster, "n0", "n1")
    deletion_by_successors = cluster.stamp(None)
    cluster.wait(200)
    cluster["n0"].watermarks.close(cluster.stamp(None)[:16])
    cluster.compare("n0")
    assert cluster["n0"].verified < deletion_by_successors

    cluster["n0"].repair.transfers.closing.follow_lease(inf, cluster.now)
    cluster.compare("n0")
    assert cluster["n0"].verified > deletion_by_successors


def test_a_process_that_has_never_had_the_lease_verifies_nothing_by_the_check_of_its_file():
    cluster = OneSlot()
    cluster.write(b"value", *IDS)
    file, deletion_by_successors = cluster.save("n0"), cluster.stamp(None)
    cluster.wait(200)
    cluster.restart("n0", file).repair.transfers.closing.follow_lease(-inf, cluster.now)
    cluster.check("n0")
    assert cluster["n0"].value == b"value"
    assert cluster["n0"].verified < deletion_by_successors
