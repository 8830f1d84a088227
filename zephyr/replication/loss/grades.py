"""How complete one owner's copy of a slot is, and what the copies of all owners prove together.

This is quorum intersection. A write is on W of the N owners, so any N - W + 1 complete copies have every write. All N
copies have it even if they are thinned, because an owner gives up a copy for want of memory only if another has one.

The grades travel between peers, so their numbers are fixed.
"""

from __future__ import annotations

from typing import Final, Literal, TypeAlias

EMPTY: Final = 0
"""The owner is gone, or has restarted and fetched nothing of the slot."""
PARTIAL: Final = 1
"""It has fetched some data, but not from all sources yet."""
SAVED: Final = 2
"""Its state file had the slot. It keeps only values that another running owner, or a majority of files, confirms."""
THINNED: Final = 3
"""It may lack values that other owners have: it has left copies out, or was removed from the ring for a while."""
THINNING: Final = 4
"""It was complete when the ring last changed, and has left copies out since."""
COMPLETE: Final = 5
"""It has every write that its place in the ring has acknowledged."""

Verdict: TypeAlias = Literal["intact", "at-risk", "lost"]


def has_data(grade: int) -> bool:
    """Return whether a copy keeps values without the help of others."""
    return grade not in (EMPTY, SAVED)


def judge(grades: list[int], write_quorum: int, *, is_restart: bool) -> Verdict:
    """Judge a slot by the grades of all its owners.

    Copies that were left out after a ring change did not cause a loss in that change, but count at a later restart.
    """
    complete = grades.count(COMPLETE) + (0 if is_restart else grades.count(THINNING))
    if complete > len(grades) - write_quorum or min(grades, default=EMPTY) >= SAVED:
        return "intact"
    has_any = 2 * grades.count(SAVED) > len(grades) or any(has_data(grade) for grade in grades)
    return "at-risk" if has_any else "lost"
