"""What a read concludes if the owners that it has asked are in sync, and have the same version of the key.

Reads of one key and of many keys share these functions.
"""

from zephyr.protocol.keys import Key
from zephyr.protocol.model import NodeId, Outcome, Version
from zephyr.replication.miss_causes import OwnerCopy, agreed_removal
from zephyr.store.record import VERSION_BYTES, record_is_tombstone
from zephyr.store.store import Store


def is_agreed(version: Version, best: bytes, mark: Version) -> bool:
    """Return whether the owners' common version is the answer: they have none, or its record is here and current.

    `best` is the record that has arrived, if any, and `mark` the highest version floor of the owners.
    """
    return not version or (len(best) > 0 and mark <= version)


def is_ghost(store: Store, key: Key, best: bytes, mark: Version) -> bool:
    """Return whether the asked owners have no entry, and one has lost it by eviction or expiry.

    An owner that was not asked may then still have a copy.
    """
    return not best and mark > store.flush_version(key)


def read_outcome(best: bytes, mark: Version, copies: dict[NodeId, OwnerCopy], need: int) -> Outcome:
    """Return the value, or a miss with its cause."""
    if best and not record_is_tombstone(best):
        return Outcome(None, "", best)
    outcome = Outcome()
    outcome.removal, outcome.seen = agreed_removal(copies, best[:VERSION_BYTES] if best else mark, need), best
    return outcome
