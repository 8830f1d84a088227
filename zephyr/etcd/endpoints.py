"""Endpoint discovery and failover: tracks this node's etcd cluster, and the address to use next. The module is pure.

Configured addresses come from `--etcd`, and learned ones from the member list of the known cluster. At the start,
`zephyr.etcd.choice` decides which cluster is the known one. Later, an address is used by this table:

    who answers there    configured                                         learned
    the known cluster    yes                                                after the configured ones, once checked
    another cluster      once no member of the known one answers any more   never
    a nameless proxy     yes                                                never

A cluster that has answered at the same time as the known one is not its successor. If the node has had to accept such a
cluster, it switches back as soon as the earlier one answers again.

An identity check asks addresses for the id of their cluster. Calls therefore never
wait for an advertised address that this node cannot reach.
"""

import re
from collections.abc import Iterable, Mapping
from math import inf
from urllib.parse import urlsplit

from zephyr.config import Settings, is_loopback
from zephyr.documents.notices import notice
from zephyr.etcd.choice import NAMELESS, KnownRing, StoredRing, choose, named
from zephyr.etcd.reasons import SILENT_ADDRESS_ADVICE
from zephyr.text.readers import format_address

LEARNED_MAX = 32
"""Limit of learned addresses. etcd advises at most seven members, and each may advertise several."""
IDENTITY_CHECKS_BEFORE_CHANGE = 2
"""So many identity checks in a row must miss the known cluster. A single one may coincide with the end of a network
fault."""

_HOST = re.compile(r"[a-z0-9._:-]{1,253}")


class Endpoints:
    """Ranks etcd's addresses for failover, and rejects those at which another etcd cluster answers."""

    def __init__(self, settings: Settings, first: int) -> None:
        """`first` is the index of the configured address to begin with."""
        self.configured = (*settings.etcd[first:], *settings.etcd[:first])
        self.learned: tuple[str, ...] = ()
        self.cluster_id = NAMELESS
        """The known cluster. With `--etcd-follow off`, there never is one."""
        is_obvious = len(set(self.configured)) == 1 or settings.etcd_follow == "off"
        self.undecided = "" if is_obvious else "not all addresses of --etcd have been asked yet"
        """Why this node has not chosen a cluster. Empty once it has, or if there is nothing to choose."""
        self._first_answer_s = inf
        self._settings = settings
        self._problems: dict[str, str] = {}
        """Why a configured address was of no use when it was last asked."""
        self._named: dict[str, int] = {}
        """The cluster that each configured address named when it was last asked."""
        self._spares: tuple[str, ...] = ()
        """The learned addresses at which the last identity check found the known cluster."""
        self._failed: set[str] = set()
        """The addresses at which calls have failed since the last success."""
        self._misses = 0
        self._strangers: set[int] = set()
        """The other clusters of the last identity check that found the known one."""
        self._displaced: tuple[int, tuple[str, ...]] | None = None
        """The id and the learned addresses of the cluster that one of `_strangers` has replaced."""
        self._local_ports = {address.rpartition(":")[2] for address in self.configured if _is_local(address)}
        self._is_on_this_machine = False
        """Whether a member has advertised one of those ports. Otherwise they may be a tunnel, or a container's."""

    @property
    def candidates(self) -> tuple[str, ...]:
        """The addresses that an identity check asks after the configured ones."""
        return tuple({*self.learned, *(self._displaced[1] if self._displaced else ())})

    @property
    def usable(self) -> tuple[str, ...]:
        """The addresses that calls may go to, best first."""
        return tuple(sorted((*self.configured, *self._spares), key=self._problems.__contains__))

    def notices(self) -> list[str]:
        """Return a line for each configured address that is silent. A new process knows no others."""
        silent = sorted(problem for address, problem in self._problems.items() if address not in self._named)
        return [notice("etcd-address-silent", f"--etcd names {item}{SILENT_ADDRESS_ADVICE}") for item in silent]

    def disagreements(self) -> list[str]:
        """Return a line for each configured address at which another cluster answers."""
        if self.cluster_id == NAMELESS:
            parts = ", ".join(f"{address} is {item:x}" for address, item in sorted(self._named.items()))
            needs_no_warning = bool(self.undecided) or len(named(self._named)) <= 1
            return [] if needs_no_warning else [f"--etcd names different etcd clusters ({parts}); correct --etcd"]
        refusal_reasons = (self._refusal_reason(address, item) for address, item in sorted(self._named.items()))
        return [
            f"--etcd names {refusal_reason}; correct --etcd" for refusal_reason in refusal_reasons if refusal_reason
        ]

    def decide(
        self, found: Mapping[str, int | str], holdings: Mapping[str, StoredRing], knowledge: KnownRing, now_s: float
    ) -> None:
        """Choose the known cluster by an identity check of the configured addresses, if that is possible yet."""
        if any(isinstance(result, int) for result in found.values()):
            self._first_answer_s = min(self._first_answer_s, now_s)
        choice = choose(found, holdings, knowledge, now_s - self._first_answer_s)
        self.cluster_id, self.undecided = (choice, "") if isinstance(choice, int) else (NAMELESS, choice)

    def after_failure(self, address: str) -> str:
        """Return the address to try next. Each one gets a turn before any gets a second."""
        self._failed.add(address)
        if self._failed.issuperset(self.usable):
            self._failed = {address}
        return next((other for other in self.usable if other not in self._failed), self.usable[0])

    def on_success(self) -> None:
        """Take note that a call has succeeded."""
        self._failed.clear()

    def admit(self, address: str, cluster_id: int) -> str:
        """Return why a connection to this cluster must not be used, or nothing."""
        if self.undecided:
            return self.undecided
        if self.cluster_id == NAMELESS and address in self.configured and self._settings.etcd_follow == "on":
            self.cluster_id = cluster_id
        refusal_reason = self._refusal_reason(address, cluster_id)
        if not refusal_reason:
            self._problems.pop(address, None)
        return refusal_reason

    def _refusal_reason(self, address: str, cluster_id: int) -> str:
        is_unchecked = address in self.configured and NAMELESS in (cluster_id, self.cluster_id)
        if is_unchecked or cluster_id == self.cluster_id != NAMELESS:
            return ""
        return f"{address}: another etcd cluster answers ({cluster_id:x}, not {self.cluster_id:x})"

    def learn(self, cluster_id: int, urls: Iterable[str]) -> None:
        """Record the client URLs of a cluster's members."""
        if cluster_id == self.cluster_id != NAMELESS:
            addresses = {self._safe_address(url) for url in urls} - {""}
            local = {address for address in addresses if _is_local(address)}
            self._is_on_this_machine |= any(address.rpartition(":")[2] in self._local_ports for address in local)
            if not self._is_on_this_machine:  # They refer to another machine. A local etcd may have the same id.
                addresses -= local
            self.learned = tuple(sorted(addresses.difference(self.configured))[:LEARNED_MAX])

    def _safe_address(self, url: str) -> str:
        """Return the address in a URL, or nothing if it is invalid or less protected than `--etcd`."""
        settings = self._settings
        try:
            parts = urlsplit(url)
            host, port = parts.hostname or "", parts.port
        except ValueError:
            return ""
        if parts.scheme != ("https" if settings.etcd_tls else "http") or not port or not _HOST.fullmatch(host):
            return ""
        address = format_address(host, port)
        leaves_machine = not _is_local(address) and all(map(_is_local, self.configured))
        return "" if leaves_machine and settings.etcd_password and not settings.etcd_tls else address

    def needs_spares(self, found: Mapping[str, int | str]) -> bool:
        """Return whether an identity check must go on to `candidates`, given the configured addresses' results."""
        return bool(self._failed or self._displaced) or any(result != self.cluster_id for result in found.values())

    def on_identities_checked(self, found: Mapping[str, int | str]) -> None:
        """Record the cluster id of each checked address, or the reason why it has reported none."""
        ids = {address: result for address, result in found.items() if isinstance(result, int)}
        self._named = {address: ids[address] for address in self.configured if ids.get(address, NAMELESS) != NAMELESS}
        others = list(self._named.values())
        is_missed = bool(others) and self.cluster_id not in (NAMELESS, *ids.values())
        self._misses = self._misses + 1 if is_missed else 0
        if self._displaced is not None and self._displaced[0] in ids.values():
            (self.cluster_id, self.learned), self._displaced, self._misses = self._displaced, None, 0
        elif self._misses >= IDENTITY_CHECKS_BEFORE_CHANGE:
            successor = max(others, key=lambda other: (other not in self._strangers, others.count(other), other))
            earlier = self._displaced or (self.cluster_id, self.learned)
            self._displaced = earlier if successor in self._strangers else None
            self.cluster_id, self.learned, self._misses = successor, (), 0
        if self.cluster_id in ids.values():
            self._strangers = {*others} - {self.cluster_id}
        self._spares = tuple(address for address in self.learned if ids.get(address) == self.cluster_id)
        self._problems = {
            address: problem
            for address in self.configured
            if (problem := self._refusal_reason(address, ids[address]) if address in ids else str(found[address]))
        }


def _is_local(address: str) -> bool:
    """Return whether a connection to this address stays on the machine that makes it."""
    host = address.rpartition(":")[0].strip("[]")
    return is_loopback(host.lower()) or host in ("0.0.0.0", "::")
