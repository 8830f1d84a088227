"""The core of one node: membership, replication and the store, composed into a state machine without I/O.

Start with `node`, whose `Node` routes events and requests to the other parts:

- Membership: `control` drives gossip, etcd and the reconciler, `ring_installer` builds rings, and `links` tracks peers.
- Requests that concern all members: `flushes`, `queries`.
- Background work: `repair`, `expiry`.
- Start and stop: `readiness`, `saved_state`, `shutdown`.
- Observability: `status`, `timeline`, `observations`, `member_changes`, `saved_members`.

`view` has all that the API and the runtime may read.
"""

from zephyr.node.node import Node

__all__ = ["Node"]
