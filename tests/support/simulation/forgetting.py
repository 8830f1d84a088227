"""For tests in which an owner misses deletions, and the other owners forget them."""

from tests.support.simulation.cluster import gossip_seeds, start_cluster
from zephyr.protocol.model import ReadRequest, WriteRequest
from zephyr.ring.slots import key_slot
from zephyr.store.record import record_value

DELETED = [b"deleted-%d" % number for number in range(10)]
KEPT = [b"kept-%d" % number for number in range(10)]
SOLE = b"{deleted-0}sole"
"""It is in the slot of a deleted key."""
ELSEWHERE = b"sole in another slot"
FOLDERS = {"state_dir": "state", "shutdown_delay": 0.1}


def forgetful_cluster(nodes=3, *, has_etcd=True, **options):
    """Return nodes that remember about 110 deletions, and remove a silent member within seconds."""
    options |= {} if has_etcd else {"etcd": (), "join": gossip_seeds(nodes)}
    cluster = start_cluster(nodes, **{"memory": 128 << 10, "lease_ttl": 3.0, "evict_after": 1.0, **options})
    cluster.poll_s = 0.02
    write(cluster, [*DELETED, *KEPT, SOLE, ELSEWHERE], quorum="all")
    cluster.wait(2)  # A value from the last moment before a cut may be from after it, by another clock.
    return cluster


def write(cluster, keys, *, by="n2", is_deletion=False, **options):
    tickets = [cluster.submit(by, WriteRequest(key, None if is_deletion else b"old", **options)) for key in keys]
    assert [cluster.finish(ticket).failure for ticket in tickets] == [None] * len(keys)


def delete_and_forget(cluster, keys=DELETED, by="n2"):
    write(cluster, keys, by=by, is_deletion=True)
    for number in range(max(1, len(cluster.hosts) - 1)):
        write(cluster, [b"many/%d/%d" % (number, more) for more in range(150)], by=by, is_deletion=True)
    cluster.wait(0.2)


def read(cluster, keys, by="n1", quorum="all"):
    return [*map(cluster.finish, [cluster.submit(by, ReadRequest(key, quorum)) for key in keys])]


def found(cluster, keys, by="n1", quorum="all"):
    """Return the keys that hit. No read may fail."""
    outcomes = read(cluster, keys, by, quorum)
    assert [outcome.detail for outcome in outcomes if outcome.failure] == []
    return [key for key, outcome in zip(keys, outcomes, strict=True) if outcome.record and record_value(outcome.record)]


def held(cluster, node_id, keys):
    """Return the keys of which a node stores a value."""
    return [key for key in keys if cluster.node(node_id).store.values.get(key_slot(key), key)]


def leave_only_at(cluster, keys, *holders):
    """Take keys from all other nodes without a trace, as if they had missed the writes."""
    for node_id in cluster.nodes.keys() - holders:
        values = cluster.node(node_id).store.values
        for key in held(cluster, node_id, keys):
            values.remove(key_slot(key), key, values.get(key_slot(key), key))


def drop_calls(cluster, is_dropped):
    """Lose the calls for which `is_dropped(host, call)` holds. Return a function that ends this."""
    send, is_over = cluster._send, False

    def end():
        nonlocal is_over
        is_over = True

    cluster._send = lambda caller, call: (not is_over and is_dropped(caller.host, call)) or send(caller, call)
    return end


def until_settled(cluster, *node_ids):
    """Wait until these nodes, or else all, are the whole ring and are in sync."""
    node_ids = node_ids or cluster.hosts
    cluster.until(
        lambda: cluster.is_serving(node_ids) and all(cluster.node(item).record.step == "settled" for item in node_ids)
    )


def until_removed(cluster, *away):
    until_settled(cluster, *[node_id for node_id in cluster.hosts if node_id not in away])


def sleep_until_removed(cluster, *sleepers):
    for node_id in sleepers:
        cluster.stop(node_id)
    until_removed(cluster, *sleepers)


def wake(cluster, *sleepers):
    for node_id in sleepers:
        cluster.resume(node_id)
    cluster.wait(0.1)
    until_settled(cluster)


def loss_reports(cluster, node_id="n1"):
    """Return a node's reports, once all running nodes have audited their slots and told each other."""

    def data_loss(host):
        return cluster.node(host).status(cluster.instant(host)).data_loss

    cluster.until(lambda: all(data_loss(host).is_assessed for host in cluster.nodes if cluster.is_running(host)))
    cluster.wait(1)
    return data_loss(node_id).reports


def reported(cluster, keys, node_id="n1"):
    """Return the keys whose slots are in a report."""
    reports = loss_reports(cluster, node_id)
    return [key for key in keys if any(report.state_of(key_slot(key)) for report in reports)]
