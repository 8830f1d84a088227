"""What a client knows of each of its addresses, and the failover order that follows from that.

Each URL is a `Host`, with an `Address` for each IP address that it stands for. Both have a *place*, and
the failover order sorts by it, except that silent addresses come last. The first address is the *home* node.

Threads and tasks share the table without a lock. A change only assigns fields of records, so none undoes another, and
any mixture of two changes is a valid order. Only `AddressTable` writes the records.
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Callable, Iterable, Sequence
from typing import Any, NamedTuple

from zephyr.client._routing.topology import NodeFacts
from zephyr.client.messages import NODE_HEADER, Response
from zephyr.client.urls import Url

PROXY_S = 30.0
"""For this long after its node id has changed, an address counts as a proxy's."""


class Host:
    """One of a client's URLs."""

    def __init__(self, url: Url, place: int) -> None:
        self.url, self.place = url, place
        self.is_literal = ":" in url.host or url.host.replace(".", "").isdigit()
        self.is_resolved = self.is_literal
        """False while a lookup of its name is due."""
        self.addresses: tuple[Address, ...] = (Address(self, url.host),) if self.is_literal else ()

    @property
    def has_failed(self) -> bool:
        """Whether it has addresses, and all of them have failed."""
        return bool(self.addresses) and all(address.has_failed for address in self.addresses)

    def __repr__(self) -> str:
        """Name the URL, without its credentials."""
        return str(self.url)

    def expire(self) -> None:
        """Make a lookup of its name due."""
        self.is_resolved = self.is_literal


class Address:
    """One IP address of a host, and what its responses have shown."""

    def __init__(self, host: Host, ip: str) -> None:
        self.host, self.url, self.ip = host, host.url, ip
        self.place = 0
        self.has_failed = False
        self.probe_place = 0
        """Among the failed addresses, the lowest is probed first."""
        self.is_silent = self.is_hung = False
        self.heard_s = -math.inf
        self.checked_s = -math.inf
        """When a check for a write last found it silent."""
        self.id = ""
        self.proxy_until_s = -math.inf
        self.facts: NodeFacts | None = None
        self.asked_s = -math.inf
        """When it last responded to a request for its facts."""


class View(NamedTuple):
    """What follows from the records at one moment. It never changes, and its reader must not change it."""

    order: dict[Host, tuple[Address, ...]]
    """The hosts in failover order, each with its addresses in that order. A name has none before its first lookup."""
    addresses: tuple[Address, ...]
    """All known addresses in failover order."""
    home: Address | None
    """The address that gets the next request. None if a name must be looked up first."""
    failed: tuple[Address, ...]
    is_alone: bool
    """Whether there is only one address to choose from."""


class AddressTable:
    """The records of one client."""

    def __init__(self, urls: Sequence[Url], shuffled: Callable[[list[Any]], list[Any]]) -> None:
        self._places = itertools.count(1)
        self._hosts = [Host(url, next(self._places)) for url in urls]
        """A URL that is listed twice gets two attempts, since a load balancer may lead them to different nodes."""
        self._shuffled = shuffled
        self._revision = object()
        """Replaced after each change that can affect the view."""
        self._derived = self._revision, _view_of(self._hosts)

    def view(self) -> View:
        """Return the failover order. Asking for it has no effect on any request."""
        revision, (derived_at, view) = self._revision, self._derived
        if derived_at is not revision:
            view = _view_of(self._hosts)
            self._derived = revision, view
        return view

    # --- what was observed --------------------------------------------------------------------------

    def note(self, address: Address, result: object, now_s: float) -> None:
        """Record the result of a request. A node that recovers does not regain its place."""
        if not isinstance(result, Response):
            self._fail(address)
            address.facts, address.asked_s = None, -math.inf  # It may come back with other settings.
            return
        address.heard_s = now_s
        if result.status >= 500:
            self._fail(address)
        elif address.has_failed:
            address.has_failed = False
            self._revision = object()
        if address.is_silent:
            if self.view().order[address.host][:1] == (address,):
                self._move_back([address.host])
            address.is_silent = address.is_hung = False
            self._move_back([address])
        if (node_id := result.headers.get(NODE_HEADER, address.id)) != address.id:
            if address.id:
                address.proxy_until_s = now_s + PROXY_S
            address.id = node_id

    def note_served(self, host: Host) -> None:
        """Record that one of a host's addresses has served a request, so that no lookup of its name is due."""
        host.is_resolved = True

    def note_facts(self, address: Address, facts: NodeFacts | None, now_s: float) -> None:
        """Record what a node has said of itself."""
        address.facts = facts
        address.asked_s = now_s

    def note_hung(self, address: Address) -> None:
        """Record that another node has answered a read while this one stayed silent."""
        address.is_hung = True

    def note_checked(self, address: Address, now_s: float) -> None:
        """Record that a check for a write has found an address silent."""
        address.checked_s = now_s

    def learn(self, host: Host, ips: list[str]) -> list[Address]:
        """Record a name's addresses, and return them in a new order. A first one that works keeps its place."""
        present = self.view().order[host][:1]
        known = {address.ip: address for address in host.addresses}
        found = [known.get(ip) or Address(host, ip) for ip in self._shuffled(list(dict.fromkeys(ips)))]
        found.sort(key=lambda address: address.has_failed)
        self._move_back(sorted(found, key=lambda address: (address.has_failed, address not in present)))
        host.addresses = tuple(found)
        host.is_resolved = True
        self._revision = object()
        return found

    def take_due_probes(self, count_max: int) -> list[Address]:
        """Return the failed addresses that have waited longest for a probe."""
        due = sorted(self.view().failed, key=lambda address: address.probe_place)[:count_max]
        for address in due:
            address.probe_place = next(self._places)
        return due

    def _fail(self, address: Address) -> None:
        if not address.has_failed:
            address.probe_place = next(self._places)
            address.has_failed = True
            self._revision = object()

    # --- what was decided ---------------------------------------------------------------------------

    def shuffle(self, *, keeps_home: bool) -> Host:
        """Give the hosts new places, the failed ones last, and make their lookups due. Return the one drawn first."""
        present, *_ = hosts = list(self.view().order)
        drawn: list[Host] = sorted(self._shuffled(hosts), key=lambda host: host.has_failed)
        if keeps_home:
            present.place = -next(self._places)
        self._move_back(host for host in drawn if not (keeps_home and host is present))
        for host in hosts:
            host.expire()
        return drawn[0]

    def prefer(self, address: Address) -> None:
        """Make an address the home node."""
        address.place = address.host.place = -next(self._places)
        self._revision = object()

    def demote(self, host: Host, address: Address | None = None) -> None:
        """Put a host last because it has not served a request, and within it the address that was tried."""
        self._move_back([host] if address is None else [address, host])

    def pass_over(self, address: Address) -> None:
        """Put an address that has failed its probe behind the others, and keep the home node."""
        self._move_back([address, *(host for host in list(self.view().order)[1:] if host.has_failed)])

    def avoid(self, address: Address, *, is_silent: bool = False) -> None:
        """Count an address as failed until it responds, and put the failed ones last. The others keep their order."""
        order = self.view().order
        self._fail(address)
        address.is_silent |= is_silent
        self._move_back(other for other in order[address.host] if other.has_failed)
        self._move_back(host for host in order if host.has_failed)

    def _move_back(self, records: Iterable[Host | Address]) -> None:
        for record in records:
            record.place = next(self._places)
        self._revision = object()


def _view_of(hosts: list[Host]) -> View:
    """Derive the failover order."""
    own = {host: tuple(sorted(host.addresses, key=lambda item: (item.is_silent, item.place))) for host in hosts}
    ranked = sorted(hosts, key=lambda host: (bool(own[host]) and own[host][0].is_silent, host.place))
    addresses = tuple(address for host in ranked for address in own[host])
    return View(
        order={host: own[host] for host in ranked},
        addresses=addresses,
        home=addresses[0] if own[ranked[0]] else None,
        failed=tuple(address for address in addresses if address.has_failed),
        is_alone=len(hosts) == len(addresses) == 1,
    )
