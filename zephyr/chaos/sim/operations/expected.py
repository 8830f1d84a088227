"""The sequences that fail because of a known fault of the product.

Each entry is one exact sequence, with the rule that it breaks. Every run plays them all, and fails if one of them
passes or breaks another rule. So an entry cannot outlive its fault, and hides no other sequence.
"""

from typing import Final

from zephyr.chaos.sim.operations.steps import Sequence

EXPECTED_FAILURES: Final[dict[str, str]] = {
    # Without etcd, two owners that are back from a full stop do not serve until most of the ring is.
    "4-no-etcd pause:n3 add stop@copy+ start-all kill:n5@loading kill:n4@loading start:n5": "unserved",
}


def surprise(sequence: Sequence, failure: str) -> str:
    """Return what is wrong with the result of a sequence. Empty if it has passed, or has failed as expected."""
    expected = EXPECTED_FAILURES.get(str(sequence))
    if expected is None:
        return failure
    if not failure:
        return f"mended: it no longer breaks the rule `{expected}`, so remove it from the expected failures"
    return "" if failure.partition(":")[0] == expected else failure
