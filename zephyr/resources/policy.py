"""Who may have how much of the ledger's total. Callers only ask, and then choose to wait, drop or refuse.

The end of the total is a *reserve*:

    large requests, and tracking       use none of it
    modest ones, and long commands     use half of it, so they pass the large ones, and let those finish
    replication and messages           use all of it

`zephyr.resources.request_policy` has the rules for the accounts `bodies` and `responses`.
"""

from __future__ import annotations

from typing import Final

from zephyr.protocol.limits import SHARED_BYTES_MAX
from zephyr.resources.ledger import Account, Ledger, Total

NO_MEMORY: Final = "it has no memory left for large commands"

# --- the total ------------------------------------------------------------------------------------------


def resize(ledger: Ledger, store_unused_bytes: int, process_left_bytes: int) -> None:
    """Let the total grow by what the store does not use, within what the process has left."""
    total = ledger.total
    total.bytes_max = max(total.bytes_min, min(total.planned_bytes + store_unused_bytes, process_left_bytes))


def taken_from_store_bytes(total: Total) -> int:
    """Return the memory that the store cannot grow into, because buffers have it."""
    return max(0, total.used_bytes - total.planned_bytes)


# --- tracking -------------------------------------------------------------------------------------------


def may_track(account: Account, size_bytes: int) -> bool:
    """Return whether the account `tracking` may take more bytes."""
    return size_bytes <= min(account.free_bytes(), account.total.unreserved_bytes())


# --- long commands --------------------------------------------------------------------------------------


def reserves_work(ledger: Ledger, peak_bytes: int) -> bool:
    """Reserve the estimated peak of a long command, unless that must wait.

    It waits only for memory that comes back without it. So one at a time may overdraw the total, beside requests
    that may be waiting for it.
    """
    total, work = ledger.total, ledger.accounts["work"]
    if work.used_bytes and peak_bytes > work.free_bytes():
        return False
    if peak_bytes > total.free_bytes() - total.reserve_bytes // 2 and (work.used_bytes or ledger.is_draining()):
        return False
    work.add(peak_bytes)
    return True


def takes_forwarded(ledger: Ledger, size_bytes: int) -> bool:
    """Count commands that a peer has sent, unless they are large and others have taken the account."""
    account = ledger.forwarded
    if size_bytes > SHARED_BYTES_MAX and account.used_bytes and size_bytes > account.free_bytes():
        return False
    account.add(size_bytes)
    return True


# --- peers and subscribers ------------------------------------------------------------------------------


def may_queue_frame(peers: Account, size_bytes: int, queued_bytes: int, queue_bytes_max: int) -> bool:
    """Return whether a link may queue a frame. When the total is used up, only those that are behind may not."""
    return size_bytes <= peers.total.free_bytes() or queued_bytes <= queue_bytes_max // 2


def may_build_answer(peers: Account) -> bool:
    """Return whether a long read for a peer may go on, or unsent answers have piled up."""
    return peers.used_bytes <= peers.bytes_max or peers.total.free_bytes() > 0


def must_drop_pushes(account: Account) -> bool:
    """Return whether unread messages must go at once. They may always keep half of the reserve."""
    return account.total.free_bytes() < 0 and account.used_bytes > account.total.reserve_bytes // 2
