"""Chooses the nodes for strict reads of keys and for scans, which any node answers alike.

See docs/internals/decisions/client.md#routing-of-reads.

A read of one key first goes to an owner, if the client has the address of one. If that fails, the read goes on like any
other request, with all its retries, at the *home* node: the first one in failover order.

Each attempt is hedged: after a silence, a second node is asked too.

    the second node                        the first node                    and then the first node
    fails, or comes second                 keeps its whole timeout           counts as usual
    gives a value or a miss                has answered others meanwhile     counts as usual
    does so                                has answered nobody               is silent, and comes last
    does so within the time of a silence   has answered nobody               is hung too: its reads leave on credit

Writes are not hedged, but `zephyr.client._routing.write_watch` finds a silent node by them too.

A *refresh* runs in the background. It fetches the slot map if the ring has changed, and asks new addresses who they
are.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial

from zephyr.client._routing.addresses import Address
from zephyr.client._routing.health_probe import HealthProbe
from zephyr.client._routing.hedging import HedgeBudget, Latency
from zephyr.client._routing.topology import NodeFacts, Quorums, SlotMap, slot_of
from zephyr.client._routing.write_watch import WriteWatch
from zephyr.client.errors import ClientError
from zephyr.client.failover import (
    PROBE,
    REFRESH_S,
    SECOND_NODES_MAX,
    Attempts,
    Background,
    Failed,
    Hedge,
    Nodes,
    Overtaken,
    Pause,
    Send,
    Steps,
)
from zephyr.client.messages import Request, Response, is_miss
from zephyr.client.urls import Url
from zephyr.system.clock import monotonic_s

READS_PER_REFRESH = 16
"""A client that reads less often in its life, or in `REFRESH_S`, would gain nothing."""
CONNECTION_GAP_MAX_S = 10.0
"""If each node would get a read less often, its connections would expire. A new one costs more than the saved hop."""
COLD_READS = 32
GAP_WEIGHT = 1 / 16
BUDGET_POLL_S = 0.05
START_OVER_S = 0.25
START_OVER_MAX_S = 1.0


class Router:
    """Adds owners, hedges, the watch over writes and the health probe to the failover order."""

    def __init__(self, urls: Sequence[Url], credentials: Mapping[str, str], *, is_shuffled: bool) -> None:
        self._nodes = Nodes(urls, is_shuffled=is_shuffled)
        self.table = self._nodes.table
        self._is_shuffled = is_shuffled
        self._asking = PROBE._replace(headers={**PROBE.headers, **credentials})
        self._quorums = Quorums()
        self._of_keys, self._of_batches, self._of_scans = Latency(), Latency(), Latency()
        self._budget = HedgeBudget()
        self._writes = WriteWatch(self._nodes, self._quorums, self._ask_facts)
        self.health_probe = HealthProbe(self.table)
        self._slots: SlotMap | None = None
        self._owners: tuple[list[Address | None], Sequence[int]] = [], ()
        """Nodes in the failover order of the last refresh, and for each slot the position of its first owner there.

        So a few nodes get most reads of a client, and the clients spread a hot key over its owners."""
        self._cold_reads = 0
        self._reads = 0
        """The number of reads since the last refresh."""
        self._refresh_at_s = self._read_s = self._gap_s = 0.0

    def exchange(self, attempts: Attempts) -> Steps[Response]:
        """Get a response from some node. Raises ClientError."""
        if attempts.request.is_write:
            self._quorums.note_write(attempts.request.target)
        return self.health_probe.bound(self._nodes.exchange(attempts, self._round), attempts)

    def note_cold_start(self) -> None:
        """Keep the next reads at the home node. A new event loop has no connections, and may serve only one request."""
        self._cold_reads = COLD_READS

    def _round(self, attempts: Attempts) -> Steps[Response | None]:
        read = attempts.request.read
        if self.table.view().is_alone or self._quorums.is_weak(None if read is None else read.quorum):
            return self._nodes.in_order(attempts)
        if read is None:
            watched = partial(self._writes.attempt, may_abandon=attempts.may_abandon)
            return self._nodes.in_order(attempts, watched if attempts.request.is_write else None)
        if read.key is None or not self._is_shuffled:
            return self._nodes.in_order(attempts, self._hedged)
        return self._from_owner(attempts, read.key)

    # --- owners -------------------------------------------------------------------------------------

    def _from_owner(self, attempts: Attempts, key: bytes) -> Steps[Response | None]:
        now_s = monotonic_s()
        self._gap_s += (min(now_s - self._read_s, CONNECTION_GAP_MAX_S) - self._gap_s) * GAP_WEIGHT
        self._read_s = now_s
        self._reads += 1
        if now_s >= self._refresh_at_s and self._reads >= READS_PER_REFRESH:
            self._refresh_at_s, self._reads = now_s + REFRESH_S, 0
            yield Background(self._refresh())
        if self._cold_reads > 0:
            self._cold_reads -= 1
        elif (owner := self._owner_of(key)) is not None and owner is not self.table.view().home:
            result = yield from self._hedged(owner, attempts.request)
            if isinstance(result, Response) and _stands(result):
                return result
            self.table.avoid(owner)
            if not attempts.skip(result):
                return None
        return (yield from self._nodes.in_order(attempts, self._hedged))

    def _owner_of(self, key: bytes) -> Address | None:
        """Return None where the home node is the better choice."""
        nodes, positions = self._owners
        if not nodes or self._gap_s * len(nodes) > CONNECTION_GAP_MAX_S:
            return None
        node = nodes[positions[slot_of(key)]]
        if node is None or node.has_failed or self._read_s < node.proxy_until_s:
            return None
        return node if node in node.host.addresses else None

    def _refresh(self) -> Steps[None]:
        if (home := self.table.view().home) is None:
            return
        facts = (yield from self._ask_facts(home)) if home.id and monotonic_s() >= home.proxy_until_s else None
        if facts is None or facts.member_count <= facts.replicas or self._quorums.is_weak(None):
            self._owners = [], ()
            return
        if self._slots is None or self._slots.ring != facts.ring:
            result = yield Send(home.url, home.ip, self._asking._replace(target="/cluster/slots"))
            self._slots = SlotMap.read(result) if isinstance(result, Response) else None
        found: dict[str, Address] = {}
        for host in self.table.view().order:
            yield from self._nodes.resolve(host, PROBE.timeout_s)
            for node in self.table.view().order[host]:
                if not node.has_failed and (yield from self._facts(node)) and monotonic_s() >= node.proxy_until_s:
                    found.setdefault(node.id, node)
        slots = self._slots
        self._owners = ([], ()) if slots is None else ([*found.values(), None], slots.first_owners(found))

    def _facts(self, node: Address) -> Steps[NodeFacts | None]:
        is_known = node.facts is not None or monotonic_s() < node.asked_s + REFRESH_S
        return node.facts if is_known else (yield from self._ask_facts(node))

    def _ask_facts(self, node: Address, timeout_s: float = PROBE.timeout_s) -> Steps[NodeFacts | None]:
        asking = self._asking._replace(target="/cluster/routing", timeout_s=timeout_s)
        result = yield from self._nodes.attempt(node, asking)
        if not isinstance(result, Response) or result.is_transient:
            return None
        self.table.note_facts(node, NodeFacts.read(result), monotonic_s())
        self._quorums.follow([facts for other in self.table.view().addresses if (facts := other.facts)])
        return node.facts

    # --- hedges -------------------------------------------------------------------------------------

    def _hedged(self, node: Address, request: Request) -> Steps[Response | Failed]:
        assert request.read is not None
        of_many = self._of_scans if request.body is None else self._of_batches
        latency = of_many if request.read.key is None else self._of_keys
        silence_s, began_s = latency.silence_s(request.timeout_s), monotonic_s()
        self._budget.earn()
        hedge = Hedge(silence_s, partial(self._ask_others, node, request))
        result: Response | Failed | Overtaken = yield Send(node.url, node.ip, request, hedge)
        if isinstance(result, Overtaken):
            latency.add(result.took_s)
            self._judge(node, result, silence_s)
            return result.response
        now_s = monotonic_s()
        if isinstance(result, Response) and result.status in (200, 404):
            latency.add(now_s - began_s)
        self.table.note(node, result, now_s)
        return result

    def _judge(self, node: Address, second: Overtaken, silence_s: float) -> None:
        now_s = monotonic_s()
        if now_s - node.heard_s < silence_s / 2:
            return
        self._nodes.leave(node, second.node)
        if not node.is_hung and second.took_s < silence_s and self._budget.exempt(now_s):
            self.table.note_hung(node)

    def _ask_others(self, first: Address, request: Request) -> Steps[Overtaken | None]:
        """Ask one node after the other, until one gives a value or a miss, or the first attempt ends these steps."""
        assert request.read is not None
        # The connection is not kept, because the client may have been closed meanwhile.
        again = request._replace(headers={**request.headers, **PROBE.headers})
        tried, is_paid, pause_s = [first], False, START_OVER_S
        while not self._quorums.is_weak(request.read.quorum):
            if len(tried) > SECOND_NODES_MAX or (node := (yield from self._nodes.next_after(tried))) is None:
                yield Pause(pause_s)
                tried, pause_s = [first], min(2 * pause_s, START_OVER_MAX_S)
                continue
            tried.append(node)
            while not (is_paid := is_paid or self._budget.spend(monotonic_s(), is_exempt=first.is_hung)):
                yield Pause(BUDGET_POLL_S)
            if (yield from self._facts(node)) and not self._quorums.is_weak(request.read.quorum):
                began_s = monotonic_s()
                result = yield from self._nodes.attempt(node, again)
                if isinstance(result, Response) and _is_value_or_miss(request, result):
                    return Overtaken(node, result, monotonic_s() - began_s)
                is_paid = isinstance(result, Failed) and not result.was_sent
        return None


def _stands(response: Response) -> bool:
    """Return whether the home node would have given the same response as this owner."""
    return response.is_from_node and (
        response.status == 200 or not (response.is_transient or response.status in (401, 403))
    )


def _is_value_or_miss(request: Request, response: Response) -> bool:
    if response.status != 200 or not response.is_from_node:
        return is_miss(response)
    try:
        return request.body is None or all(row["status"] in (200, 404) for row in response.json())
    except (ClientError, LookupError, TypeError):
        return False
