"""Fills a simulated cluster with keys, and lists them through the command layer."""

from types import SimpleNamespace

from zephyr.api import keyspace
from zephyr.protocol.keys import in_database
from zephyr.ring.slots import key_slot
from zephyr.store.record import pack_record


def through(cluster, node_id):
    """Return the command layer and the caller that `zephyr.api.keyspace` needs."""

    async def page(_caller, request):
        asked = cluster.submit(node_id, request)
        cluster.until(lambda: asked in cluster.surveys, poll_s=0.005)
        return cluster.surveys[asked]

    return SimpleNamespace(page=page), SimpleNamespace(is_closed=False)


async def all_keys(commands, caller, selection):
    names = []

    async def take(page):
        names.extend(page)

    await keyspace.list_keys(commands, caller, selection, take)
    return names


def plant(cluster, names, database=0, owners=slice(None), **fields):
    """Put records straight into the stores of their owners."""
    unix_ms, first = cluster.instant().unix_ms, cluster.node("n1")
    for name in names:
        record = pack_record(first.clock.stamp(unix_ms), b"", **fields)
        for owner in first.ring.owners(key_slot(name))[owners]:
            cluster.node(owner).store.apply(key_slot(name), in_database(database, name), record, unix_ms)
