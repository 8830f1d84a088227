"""Notices a silent node by the writes that wait for it (docs/internals/decisions/client.md#writes-at-a-silent-node).

A write cannot be hedged. So when one has waited for a silence in which its node has answered nobody, the client
*checks* that node in the background: first with a probe, and then with a question to another node.

    the probe           another node                  the node
    is answered         is not asked                  counts as usual
    is not answered     fails, or comes later         counts as usual
    is not answered     tells of weak quorums         counts as usual
    is not answered     tells of strict quorums       is silent, and comes last

The write itself keeps its whole timeout. Only the conditional write of a fill is abandoned at a silent node, because a
fill can find out by a read what has become of it.
"""

from __future__ import annotations

import math
import os
from collections.abc import Callable
from functools import partial

from zephyr.client._routing.addresses import Address
from zephyr.client._routing.hedging import SILENCE_TIMEOUT_SHARE, CheckBudget, Latency, PeakLatency
from zephyr.client._routing.topology import NodeFacts, Quorums
from zephyr.client.errors import OutcomeUnknownError
from zephyr.client.failover import PROBE, SECOND_NODES_MAX, Background, Failed, Hedge, Nodes, Pause, Send, Steps
from zephyr.client.messages import Request, Response
from zephyr.system.clock import monotonic_s

PROBE_WAIT_S = 0.2
"""The probe ends before the other node is asked, so that a check needs only one connection."""
ABANDON_AFTER_S = 0.4
ABANDON_TIMEOUT_SHARE = 0.5
"""With a short timeout, this share of it takes the place of `ABANDON_AFTER_S`."""
ABANDON_PEAKS = 1.5
"""No write is abandoned before so many times the latency that others have just had."""
POLL_S = 0.025


class AbandonedWriteError(OutcomeUnknownError):
    """A write was given up at a silent node, while another node answers. It may still be applied, even much later."""


class WriteWatch:
    """Sends the strict writes of a client that has several addresses."""

    def __init__(
        self, nodes: Nodes, quorums: Quorums, ask_facts: Callable[[Address, float], Steps[NodeFacts | None]]
    ) -> None:
        self._nodes, self._table = nodes, nodes.table
        self._quorums = quorums
        self._ask_facts = ask_facts
        self._latency, self._peak = Latency(), PeakLatency()
        self._budget = CheckBudget()
        self._checking = 0, -math.inf
        """The process in which a check runs, and its latest end. A fork or a closed event loop loses a check."""

    def attempt(self, node: Address, request: Request, *, may_abandon: bool) -> Steps[Response | Failed]:
        """Send a write to one address. Raises AbandonedWriteError, if that is allowed."""
        began_s = monotonic_s()
        watch = partial(self._watch, node, request.timeout_s, began_s, may_abandon=may_abandon)
        hedge = Hedge(self._latency.silence_s(request.timeout_s), watch)
        result: Response | Failed = yield Send(node.url, node.ip, request, hedge)
        if isinstance(result, Failed) and isinstance(result.cause, AbandonedWriteError):
            raise result.cause
        now_s = monotonic_s()
        if node is self._table.view().home:  # The pause of a node that was left says nothing about the others.
            self._budget.earn(now_s - began_s, now_s)
            if isinstance(result, Response):
                self._latency.add(now_s - began_s)
                self._peak.add(now_s - began_s, now_s)
        self._table.note(node, result, now_s)
        return result

    def _watch(self, node: Address, timeout_s: float, began_s: float, *, may_abandon: bool) -> Steps[Failed | None]:
        """Run beside a write that waits, until the client has left its node."""
        usual_s = ABANDON_PEAKS * self._peak.at(began_s)
        abandon_after_s = max(usual_s, min(ABANDON_AFTER_S, timeout_s * ABANDON_TIMEOUT_SHARE))
        while True:
            now_s = monotonic_s()
            quiet_s = now_s - max(began_s, node.heard_s)
            # A hedge can win by chance. That is reason enough to move, but not to abandon a write.
            is_known = node.is_silent and (not may_abandon or node.checked_s > node.heard_s)
            if quiet_s >= self._latency.silence_s(timeout_s) and not self._quorums.is_weak(None):
                if not is_known:
                    yield from self._begin_check(node, timeout_s, began_s, quiet_s)
                elif self._has_good_home() and not may_abandon:
                    return None
                elif self._has_good_home() and quiet_s >= abandon_after_s:
                    return Failed(node.url, AbandonedWriteError(f"{node.url}: is silent"), was_sent=True)
            yield Pause(POLL_S)

    def _has_good_home(self) -> bool:
        home = self._table.view().home
        return home is not None and not home.has_failed

    def _begin_check(self, node: Address, timeout_s: float, began_s: float, quiet_s: float) -> Steps[None]:
        now_s, (process, until_s) = monotonic_s(), self._checking
        is_running = process == os.getpid() and now_s < until_s
        if not is_running and not self._table.view().is_alone and self._budget.try_begin(now_s, began_s, quiet_s):
            self._checking = os.getpid(), now_s + timeout_s
            yield Background(self._check(node, timeout_s))

    def _check(self, node: Address, timeout_s: float) -> Steps[None]:
        heard_s, tried = node.heard_s, [node]
        probe = PROBE._replace(timeout_s=min(PROBE_WAIT_S, timeout_s * SILENCE_TIMEOUT_SHARE))
        if isinstance(result := (yield Send(node.url, node.ip, probe)), Response):
            self._table.note(node, result, monotonic_s())
        while node.heard_s == heard_s and len(tried) <= SECOND_NODES_MAX:
            if (other := (yield from self._nodes.next_after(tried))) is None:
                break
            tried.append(other)
            if (yield from self._ask_facts(other, timeout_s)):
                if node.heard_s == heard_s and not self._quorums.is_weak(None):
                    self._nodes.leave(node, other)
                    self._nodes.table.note_checked(node, monotonic_s())
                break
            if not other.has_failed:  # It refuses to tell its quorums.
                break
        self._checking = 0, -math.inf
