"""Late writes: those that a node has held up beyond their deadlines. Their clients may have written again since."""

from __future__ import annotations

from zephyr.protocol.model import Failure, Outcome
from zephyr.replication.jobs import refused


def too_late() -> Outcome:
    """Return the outcome of a late write."""
    return refused("the write has waited beyond its deadline; try again", Failure.LATE)
