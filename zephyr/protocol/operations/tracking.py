"""The messages that follow the journal of another member (`zephyr.tracking`)."""

from zephyr.protocol.operations.message import Count, Message, OptionalVersion


class AskChanges(Message):
    """Read a member's journal (`zephyr.store.journal`), from where the last reply ended."""

    epoch: Count
    position: Count


class Changes(Message):
    """The next lines of a journal."""

    epoch: Count
    position: Count
    lines: bytes
    has_gap: bool
    """Whether earlier lines are lost."""
    is_last: bool
    ring_version: OptionalVersion
    is_confirmed: bool
    """Whether the member is sure that there is no newer ring."""
    write_volume: Count
    """A counter that grows as new entries are written (`zephyr.tracking.source`)."""
    is_full: bool
