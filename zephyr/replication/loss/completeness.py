"""How complete one owner's copy of a slot is, and whether the copies of all owners together have every write.

The invariant is quorum intersection. An acknowledged write is on W of the N owners, so any N - W + 1 complete copies
have every write between them. So do all N copies, even if each lacks some values, because an owner gives up a value
for want of memory only if another owner has it.

Each copy therefore carries two numbers:

- Its *level*, from `EMPTY` to `COMPLETE`.
- Its *replica count*: the N among which the writes of the slot may lie. This can exceed the present number of owners.

For example, n1, n2 and n3 own a slot, and W is 2. n2 and n3 die, and the ring shrinks to n1. The copy of n1 is
complete, but a write may have reached only n2 and n3. Its replica count is still 3, so `judge` says "at-risk".

A larger ring raises the replica count. Only an audit (`zephyr.replication.loss.audit`) lowers it, or raises the level.
A restart changes neither, because the state file has both.

Both numbers travel between peers and in state files as one *completeness byte*, with the level in its three lowest
bits and the replica count in the others. So the numbers of the levels are fixed.
"""

from typing import Final, Literal, TypeAlias

EMPTY: Final = 0
"""The owner is gone, or has restarted and fetched nothing of the slot."""
PARTIAL: Final = 1
"""The owner has fetched some data, but not from all sources yet."""
SAVED: Final = 2
"""The slot is from a state file that a node of release 0.10 is still checking."""
LACKS_VALUES: Final = 3
"""The owner may lack values that other owners have: it has left copies out, or was out of the ring for a while."""
WAS_COMPLETE: Final = 4
"""The copy was complete when the ring last changed, and the owner has left values out since."""
COMPLETE: Final = 5
"""The owner has every write that its place in the ring has acknowledged."""

_LEVEL_BITS: Final = 3

Verdict: TypeAlias = Literal["intact", "at-risk", "lost"]


def pack_completeness(level: int, replica_count: int) -> int:
    """Return a completeness level and a replica count in one byte."""
    return level | replica_count << _LEVEL_BITS


def level_in(completeness_byte: int) -> int:
    """Return the completeness level of a completeness byte."""
    return completeness_byte & (1 << _LEVEL_BITS) - 1


def replica_count_in(completeness_byte: int) -> int:
    """Return the replica count, or 0 if none is known. The level then holds among the owners of the present ring."""
    return completeness_byte >> _LEVEL_BITS


def has_data(level: int) -> bool:
    """Return whether a copy keeps values without the help of other owners."""
    return level not in (EMPTY, SAVED)


def judge(levels: list[int], write_quorum: int, *, is_restart: bool, replica_count: int = 0) -> Verdict:
    """Judge a slot by the levels of all its owners. If `replica_count` is larger, the further ones count as empty.

    Copies that were left out after a ring change did not cause a loss in that change, but count at a later restart.
    """
    complete = levels.count(COMPLETE) + (0 if is_restart else levels.count(WAS_COMPLETE))
    gone = max(0, replica_count - len(levels))
    if complete > len(levels) + gone - write_quorum or (not gone and min(levels, default=EMPTY) >= SAVED):
        return "intact"
    has_any = 2 * levels.count(SAVED) > len(levels) or any(has_data(level) for level in levels)
    return "at-risk" if has_any else "lost"
