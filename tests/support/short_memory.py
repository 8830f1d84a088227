"""Ways to make the accounts `bodies` and `responses` run short."""

from zephyr.resources.request_policy import take


def limit(account, bytes_max):
    """Set a ceiling, and leave nothing to borrow: the planned total is in use, and the store has as much to spare."""
    account.bytes_max = bytes_max
    account.total.used_bytes += account.total.planned_bytes
    account.total.bytes_max += account.total.planned_bytes


def fill(account):
    """Leave nothing for a holder of any size, until `empty`."""
    limit(account, account.bytes_max)
    account.small_bytes += account.bytes_max // 2
    account.charge("a slow client", 2 * account.bytes_max)
    assert take(account, "the leader", 1)


def empty(account):
    account.small_bytes -= account.bytes_max // 2
    account.release("a slow client")
    account.release("the leader")
