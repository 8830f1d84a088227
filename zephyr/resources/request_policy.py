"""Which request gets memory from the accounts `bodies` and `responses`, which waits, and which can never go on.

One holder at a time, the *leader*, may go beyond the ceiling, as far as the total allows. So holders that have filled
the account and all need more do not block each other.
"""

from __future__ import annotations

from typing import Final

from zephyr.resources.ledger import ClientAccount, Ledger

MODEST_PART: Final = 4
"""One in this many bytes of a client account is only for modest holders."""
MODEST_HOLDERS: Final = 3
"""A holder is modest if this many of its size fit into that part."""
LISTING_GROWTH_MAX: Final = 16
"""A read that has found no memory waits for this many times its size so far, or for that of the whole collection."""
_LASTING: Final = ("subscriptions", "scripts", "journal", "tracking")
"""The accounts that waiting does not empty."""

# --- taking memory --------------------------------------------------------------------------------------


def take(account: ClientAccount, holder: object, size_bytes: int, *, is_next: bool = False) -> bool:
    """Give a holder more bytes if there is room. While others wait, only one that `is_next` may become large."""
    modest_bytes = account.bytes_max // MODEST_PART
    is_modest = account.held.get(holder, 0) + size_bytes <= modest_bytes // MODEST_HOLDERS
    if size_bytes > account.total.free_bytes() - account.total.reserve_bytes // (2 if is_modest else 1):
        return False
    has_turn = is_next or not account.waiting
    if holder != account.leader:
        if account.shared_bytes() + size_bytes > account.bytes_max - (0 if is_modest else modest_bytes):
            if account.leader is not None or not has_turn:
                return False
            account.leader = holder
        elif not (is_modest or has_turn or holder in account.held):
            return False
    account.charge(holder, size_bytes)
    return True


def may_skip_reservation(account: ClientAccount, size_bytes: int) -> bool:
    """Return whether a small reply may be built first, and counted afterwards."""
    return account.shared_bytes() + size_bytes <= account.bytes_max


# --- how much to wait for -------------------------------------------------------------------------------


def request_bytes_max(ledger: Ledger) -> int:
    """Return the most that one request can get by waiting for all others."""
    lasting_bytes = sum([ledger.accounts[name].used_bytes for name in _LASTING]) - ledger.tracking.borrowed_bytes()
    return ledger.total.bytes_max - ledger.total.reserve_bytes - lasting_bytes


def value_claim_bytes(ledger: Ledger, size_bytes: int) -> int:
    """Return what to reserve for a value. One that was written under a higher `--value-max` stays readable."""
    return min(size_bytes, ledger.total.planned_bytes // 2)


def listing_claim_bytes(ledger: Ledger, held_bytes: int, known_bytes: int, collection_bytes: int) -> int:
    """Return what to reserve for the replies of a large collection, of which only the beginning is known."""
    likely_bytes = min(collection_bytes, LISTING_GROWTH_MAX * known_bytes)
    return max(known_bytes, min(max(likely_bytes, 2 * known_bytes), (request_bytes_max(ledger) - held_bytes) // 2))


# --- requests that wait ---------------------------------------------------------------------------------


class Claim:
    """What a holder waits for, beyond what it has."""

    def __init__(self, account: ClientAccount, holder: object, size_bytes: int) -> None:
        self.account = account
        self.holder = holder
        self.size_bytes = size_bytes


def is_short(ledger: Ledger, account: ClientAccount, claims: list[Claim]) -> bool:
    """Return whether requests wait for memory that the holders of this account could free."""
    if account.waiting or (ledger.total.waiting_tasks and not ledger.accounts["work"].used_bytes):
        return True
    return any(claim.size_bytes > ledger.total.unreserved_bytes() for claim in claims)


def oversized_claim(ledger: Ledger, claims: list[Claim]) -> Claim | None:
    """Return a claim that would not fit even if its request were alone."""
    bytes_max = request_bytes_max(ledger)
    return next((claim for claim in claims if ledger.held_bytes(claim.holder) + claim.size_bytes > bytes_max), None)


def may_fit_later(ledger: Ledger, claim: Claim) -> bool:
    """Return whether such a claim lacks only what the allocator is holding back."""
    withheld_bytes = ledger.total.planned_bytes - ledger.total.bytes_max
    return ledger.held_bytes(claim.holder) + claim.size_bytes <= request_bytes_max(ledger) + withheld_bytes


def deadlock_victim(ledger: Ledger, claims: list[Claim]) -> object:
    """Return the holder that has least, if these claims can only be met with each other's memory. Otherwise None."""
    stuck = {claim.holder: ledger.held_bytes(claim.holder) for claim in claims}
    left_bytes = request_bytes_max(ledger) - sum(stuck.values())
    half_served = [claim for claim in claims if stuck[claim.holder]]
    for claim in half_served:
        leader = claim.account.leader
        if claim.size_bytes <= left_bytes and (leader is claim.holder or leader not in stuck):
            return None
    return min([claim.holder for claim in half_served], key=ledger.held_bytes, default=None)
