"""Tells when a simulated cluster has settled, so that the operator takes the next action or the keys are judged."""

from zephyr.chaos.sim.operations.world import World
from zephyr.ring.record import RingRecord


def progress_of(world: World) -> list[object]:
    """Return what changes while the cluster has not settled."""
    return [
        (node.view.version, node.rebalancing.transfers.progress, node.restore.pages_left)
        for node in world.running().values()
    ]


def has_unnoticed_silence(world: World) -> bool:
    """Return whether gossip has yet to give up a member that is silent beside a partition or a loss of power."""
    return world.has_silence and any(
        row.gossip in ("alive", "suspect")
        for host, node in world.running().items()
        for row in node.view.members
        if row.member.id in world.powered_off or row.member.id in world.paused or not world.is_open(host, row.member.id)
    )


def has_unnoticed_repair(world: World) -> bool:
    """Return whether gossip still calls a member dead that runs, and is within reach again."""
    running = world.running()
    return any(
        row.gossip == "dead" and row.member.id in running and world.is_open(host, row.member.id)
        for host, node in running.items()
        for row in node.view.members
    )


def is_calm(world: World, record: RingRecord | None) -> bool:
    """Return whether no timeout will change the ring. `record` is the newest."""
    running = world.running()
    if not running:
        return True
    if record is None or record.step != "settled" or not world.all_reach_etcd or any(world.clock_offsets_ms.values()):
        return False
    if any(node.record is None or node.record.version != record.version for node in running.values()):
        return False
    if any(node.rebalancing.is_copying or node.readiness() for node in running.values()):
        return False
    away = set() if record.absence is None else set(record.absence.ids) - set(running)
    is_awaited = record.absence is None or bool(away)
    present = set(running) | away
    # If all are drained, the drains have no effect.
    undrained = present.difference(record.admin_commands.drained)
    return is_awaited and (
        set(record.ids) == undrained if undrained else bool(record.ids) and present >= set(record.ids)
    )


def is_whole(world: World, record: RingRecord | None) -> bool:
    """Return whether the cluster is calm, and no request has anything to wait for."""
    is_passing = bool(world.loading or world.signalled) or _has_unconnected(world)
    return not is_passing and is_calm(world, record) and not _has_unconfirmed(world) and not _has_unheard(world)


def _has_unconnected(world: World) -> bool:
    """Return whether a node has yet to connect to another. After a refusal, the simulator retries only periodically."""
    running = world.running()
    peers = ((world.nodes[host], peer.id) for host in running for peer in world.nodes[host].peers)
    return any(peer in running and peer not in simulated.connected for simulated, peer in peers)


def _has_unconfirmed(world: World) -> bool:
    """Return whether an owner has yet to reconnect to etcd. Requests wait for that, but not the short ones here."""
    return any(node.ownership.state(world.instant(host)) == "unconfirmed" for host, node in world.running().items())


def _has_unheard(world: World) -> bool:
    """Return whether a node has yet to hear that an owner is back. Without its lease, only gossip tells it."""
    running = world.running()
    if any(row.in_ring and row.gossip == "left" for node in running.values() for row in node.view.members):
        return True
    return any(item in running for node in running.values() for item in node.coordinator.routes.placements.unreachable)
