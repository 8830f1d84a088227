"""The sequences that fail because of a known fault of the product, which the manual does not excuse.

Each entry is one exact sequence, with the rule that it breaks. Every run plays them all, and fails if one of them
passes or breaks another rule. So an entry cannot outlive its fault, and hides no other sequence.
"""

from __future__ import annotations

from typing import Final

from zephyr.chaos.sim.operations.steps import Sequence

EXPECTED_FAILURES: Final[dict[str, str]] = {
    # A joining node takes the ring over during `copy`, and its audit misses the writes that only the others had.
    "3 kill:n2 kill:n1 start-all etcd-stop@copy kill:n2 pause:n3 etcd-start": "silent",
}


def surprise(sequence: Sequence, failure: str) -> str:
    """Return what is wrong with the result of a sequence. Empty if it has passed, or has failed as expected."""
    expected = EXPECTED_FAILURES.get(str(sequence))
    if expected is None:
        return failure
    if not failure:
        return f"mended: it no longer breaks the rule `{expected}`, so remove it from the expected failures"
    return "" if failure.partition(":")[0] == expected else failure
