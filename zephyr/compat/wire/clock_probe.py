"""The question for a member's clock at cluster version 1 (`zephyr.replication.flush_versions`).

That version has no operation for it. The question is a read of any key that the member owns, with a promise of
`VERSION_MAX`. No replica can give that promise, and its refusal contains its clock.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from zephyr.protocol.model import NodeId
from zephyr.protocol.operations import Message, ReadVersion, Refusal
from zephyr.protocol.peer import Status
from zephyr.ring.slots import key_slot
from zephyr.ring.transition import AnyRing
from zephyr.store.record import VERSION_MAX

KEYS_TRIED_MAX: Final = 4096
"""Limit of the search for a key that each member owns. A member for which none is found counts as silent."""


def clock_probes(node_ids: Collection[NodeId], rings: Collection[AnyRing]) -> dict[NodeId, Message]:
    """Return the request for each member."""
    questions: dict[NodeId, Message] = {}
    for number in range(KEYS_TRIED_MAX):
        if len(questions) == len(node_ids):
            break
        question = ReadVersion(b"%d" % number, VERSION_MAX)
        for ring in rings:
            questions |= {owner: question for owner in ring.owners(key_slot(question.key)) if owner in node_ids}
    return questions


def probed_clock(refusal: Refusal) -> int | None:
    """Return the clock in the answer, in unix ms."""
    return refusal.detail(int) if refusal.status == Status.CLOCK_SKEW else None
