"""Grades say how complete one owner's copy of a slot is. The grades of all owners show whether data may be lost.

This is quorum intersection. A write is on W of the N owners, so any N - W + 1 complete copies have every write. All N
copies have it even if they are thinned, because an owner gives up a copy for want of memory only if another has one.

The grades travel between peers, so their numbers are fixed.
"""

from __future__ import annotations

from typing import Final, Literal, TypeAlias

EMPTY: Final = 0
"""The owner is gone, or has restarted and fetched nothing of the slot."""
PARTIAL: Final = 1
"""The owner has fetched some data, but not from all sources yet."""
SAVED: Final = 2
"""The slot is from a state file. The owner keeps only values that another running owner, or a majority of files,
confirms."""
THINNED: Final = 3
"""The owner may lack values that other owners have: it has left copies out, or was out of the ring for a while."""
THINNING: Final = 4
"""The copy was complete when the ring last changed, and the owner has left values out since."""
COMPLETE: Final = 5
"""The owner has every write that its place in the ring has acknowledged."""

Verdict: TypeAlias = Literal["intact", "at-risk", "lost"]


def has_data(grade: int) -> bool:
    """Return whether a copy keeps values without the help of other owners."""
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
