"""When a read that waits for owners asks one more. `zephyr.replication.routes` keeps the latencies and the budget."""

from zephyr.protocol.model import Instant
from zephyr.replication.jobs import JobContext
from zephyr.replication.peer_health import HEDGE_DELAY_UNKNOWN_S
from zephyr.replication.requests import Waiter
from zephyr.replication.routes import HEDGE_DELAY_MAX_S


def hedge_due_s(context: JobContext, read: Waiter, now: Instant) -> float:
    """Return the monotonic second from which the owners that a read has just asked count as slow."""
    delay_s = context.latencies.hedge_delay_s(read.waiting)
    if delay_s > HEDGE_DELAY_UNKNOWN_S:  # Earlier stalls may have raised the percentile.
        context.silence.watch(read.waiting, now.monotonic_s, now)
    return now.monotonic_s + delay_s


def note_slow_owners(context: JobContext, read: Waiter, asked_s: float, now: Instant) -> None:
    """Let later reads prefer other owners to those that a read still waits for, and watch whether these are silent."""
    for node_id in read.waiting:
        context.latencies.waited(node_id, now.monotonic_s - asked_s)
    context.routes.rank_again()
    context.silence.watch(read.waiting, asked_s, now)


def takes_hedge(context: JobContext, read: Waiter, asked_s: float, now: Instant) -> bool:
    """Take a hedged read from the budget. Return False if the read must wait until `HEDGE_DELAY_MAX_S` is over."""
    is_overdue = now.monotonic_s >= asked_s + HEDGE_DELAY_MAX_S or context.peers.count_silent(read.waiting) > 0
    return context.latencies.spend(is_overdue=is_overdue)
