"""Reads and sets what a coordinator, or its dispatcher of updates, thinks of its peers."""


def mark_unfit(coordinator, *node_ids, is_unfit=True):
    for node_id in node_ids:
        coordinator.context.peers.of(node_id).set_unfit(is_unfit=is_unfit)


def unfit_peers(coordinator):
    return [peer.id for peer in coordinator.context.peers.records.values() if peer.is_unfit]


def silent_peers(coordinator):
    return {peer.id for peer in coordinator.context.peers.records.values() if peer.is_silent}
