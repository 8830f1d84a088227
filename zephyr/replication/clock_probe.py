"""The codec of the question for a member's clock (`zephyr.replication.flush_versions`).

Cluster version 1 has no operation for it. There, the question is a read of any key that the member owns, with a promise
of `VERSION_MAX`. No replica can give that promise, and its refusal contains its clock.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from zephyr.protocol.calls import Calls
from zephyr.protocol.events import PeerAnswered
from zephyr.protocol.model import NodeId
from zephyr.protocol.operations import ClockReading, Message, ReadClock, ReadVersion, reply_of
from zephyr.protocol.peer import Status
from zephyr.ring.slots import key_slot
from zephyr.ring.transition import AnyRing
from zephyr.store.record import VERSION_MAX

KEYS_TRIED_MAX: Final = 4096
"""Limit of the search for a key that each member owns. A member for which none is found counts as silent."""


def clock_questions(calls: Calls, node_ids: Collection[NodeId], rings: Collection[AnyRing]) -> dict[NodeId, Message]:
    """Return the request for each member."""
    if calls.supports(ReadClock):
        return dict.fromkeys(node_ids, ReadClock())
    questions: dict[NodeId, Message] = {}
    for number in range(KEYS_TRIED_MAX):
        if len(questions) == len(node_ids):
            break
        question = ReadVersion(b"%d" % number, VERSION_MAX)
        for ring in rings:
            questions |= {owner: question for owner in ring.owners(key_slot(question.key)) if owner in node_ids}
    return questions


def clock_in(event: PeerAnswered) -> int | None:
    """Return the clock in the answer to either kind of question, in unix ms."""
    reply = reply_of(event, ClockReading)
    if isinstance(reply, ClockReading):
        return reply.unix_ms
    return reply.detail(int) if reply.status == Status.CLOCK_SKEW else None
