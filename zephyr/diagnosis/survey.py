"""The documents that one node has collected, indexed for the rules."""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from math import inf
from typing import NamedTuple

from zephyr.documents.cluster import NodeEntry
from zephyr.documents.merges import merged_errors
from zephyr.documents.redaction import for_monitor
from zephyr.documents.views import MemberRow, PeerSigns, Return, Views
from zephyr.etcd.reasons import AT_START
from zephyr.protocol.model import VERDICT_RESTARTING, EtcdMemberState, GossipMemberState, NodeId

NAMED_MAX = 3
"""A sentence only counts further members, unless there is just one more."""
APART_MAX_S = 2.0
"""The documents of one survey are from moments at most so far apart. Closer ages do not tell what came first."""


class SeenProbe(NamedTuple):
    """An answered probe between any two members."""

    age_s: float
    prober: NodeId
    target: NodeId
    delay_s: float | None
    """None if the direct ping or its ack was lost."""

    @property
    def ends(self) -> frozenset[NodeId]:
        """Both members. Either may be the reason for a lost packet."""
        return frozenset((self.prober, self.target))


class Survey:
    """The entries of `/debug/cluster`. Those of other nodes may omit the rows of undisputed members."""

    def __init__(self, node_id: NodeId, nodes: Sequence[NodeEntry], *, sees_keys: bool = False) -> None:
        self.node_id = node_id
        self.sees_keys = sees_keys
        self.errors = merged_errors(nodes if sees_keys else map(for_monitor, nodes))
        self.entries = {node["id"]: node for node in nodes}
        self.views = {node["id"]: views for node in nodes if (views := node["views"])}
        """Those of the nodes that have answered."""
        self.infos = {node["id"]: info for node in nodes if (info := node["info"])}
        self.own = self.views[node_id]
        self.rows = {row["id"]: row for row in self.own["members"]}
        """This node's rows, and one for each absent member that only other nodes remember."""
        self.deaths: dict[NodeId, float] = {}
        """The owners that some node misses, each with the age of the last packet that any of those has had."""
        self._recall_deaths()
        self.restarting = [member for member, row in self.rows.items() if row["verdict"] == VERDICT_RESTARTING]
        self.stops: dict[NodeId, float] = {}
        """The members that are expected back although the ring does not wait for them, with the ages of their stops."""
        self._recall_stops()
        self.replicas = self.infos[node_id]["replicas"] if node_id in self.infos else 1
        self.signs: defaultdict[NodeId, dict[NodeId, PeerSigns]] = defaultdict(dict)
        """Member -> observer -> what it has seen of that member."""
        self.probes: list[SeenProbe] = []
        """The newest first."""
        for observer, views in self.views.items():
            for signs in views["observations"]["peers"]:
                self.signs[signs["id"]][observer] = signs
            self.probes += (
                SeenProbe(probe["age_s"], observer, probe["id"], probe["delay_s"])
                for probe in views["observations"]["probes"]
                if probe["id"] in self.rows and probe["id"] != observer
            )
        self.probes.sort(key=lambda probe: probe.age_s)
        self._probed_s = {probe.target: probe.age_s for probe in reversed(self.probes)}

    def _recall_deaths(self) -> None:
        names: dict[NodeId, str] = {}
        for views in self.views.values():
            for change in views["observations"]["turnover"]:
                if change["is_death"]:
                    self.deaths[change["id"]] = min(change["age_s"], self.deaths.get(change["id"], inf))
                    names[change["id"]] = change["name"]
        for member in sorted(self.deaths.keys() - self.rows.keys()):
            self._add_row(member, names[member], "dead", self.deaths[member])

    def _recall_stops(self) -> None:
        """Date each stop by its earliest observer. Only the node that got an eviction knows of it."""
        seen = [stop for views in self.views.values() for stop in views["observations"]["stops"]]
        over = {stop["id"] for stop in seen if not stop["is_expected"]}
        for stop in sorted(seen, key=lambda item: (item["age_s"], item["id"])):
            member, age_s = stop["id"], stop["age_s"]
            if member in over or member in self.views or member in self.restarting:
                continue
            if member not in self.rows:
                self._add_row(member, stop["name"], "left", age_s)
            row = self.rows[member]
            if row["gossip"]["state"] not in ("alive", "suspect") and row["etcd"]["state"] != "registered":
                self.stops[member] = age_s

    def _add_row(self, member: NodeId, name: str, gossip: GossipMemberState, since_s: float) -> None:
        own_etcd = self.own["etcd"]["state"]
        etcd: EtcdMemberState = "absent" if own_etcd == "connected" else own_etcd
        self.rows[member] = {
            "id": member,
            "name": name,
            "epoch": 0,
            "state": "serving",
            "gossip": {"state": gossip, "since_s": since_s, "phi": None, "rtt_ms": None},
            "etcd": {"state": etcd, "revision": 0, "since_s": 0.0},
            "in_ring": False,
            "routable": False,
            "verdict": "",
            "reason": "",
        }

    def returns(self, member: NodeId) -> list[Return]:
        """Return what the nodes have seen of a member's returns from the dead."""
        seen = (item for views in self.views.values() for item in views["observations"]["returns"])
        return [item for item in seen if item["id"] == member]

    def name(self, member: NodeId) -> str:
        """Return a member's display name."""
        return self.rows[member]["name"] if member in self.rows else member

    def names(self, members: Iterable[NodeId]) -> str:
        """Return the display names of members as part of a sentence."""
        return listed(map(self.name, members))

    def moment(self, age_s: float | None) -> int | None:
        """Return the Unix ms of an event of this age."""
        return None if age_s is None else self.own["now_unix_ms"] - round(age_s * 1000)

    def is_heard_within(self, member: NodeId, age_s: float) -> bool:
        """Return whether any node has had a sign of life from a member after an event of this age."""
        ages_s = [signs["unheard_s"] for signs in self.signs[member].values() if signs["unheard_s"] is not None]
        return member in self.views or min([self._probed_s.get(member, inf), *ages_s]) < age_s - APART_MAX_S


def is_member(row: MemberRow) -> bool:
    """Return whether the ring, etcd or gossip still counts on a node."""
    return row["in_ring"] or row["etcd"]["state"] == "registered" or row["gossip"]["state"] in ("alive", "suspect")


def ring_of(views: Views) -> tuple[str, str]:
    """Return the number and the digest of a node's ring. The number is 0 without a ring."""
    return views["ring"]["epoch"], views["ring"]["digest"]


def is_starting(views: Views) -> bool:
    """Return whether a node has no ring, although nothing has gone wrong with etcd so far."""
    return ring_of(views)[0] == "0" and views["etcd"]["reason"] in ("", AT_START)


def listed(names: Iterable[str]) -> str:
    """Return "n1", "n1 and n2", or "n1, n2, n3 and 7 more"."""
    ordered = sorted(names, key=lambda name: (len(name), name))  # n10 comes after n9.
    if len(ordered) > NAMED_MAX + 1:
        ordered[NAMED_MAX:] = [f"{len(ordered) - NAMED_MAX} more"]
    return " and ".join(filter(None, (", ".join(ordered[:-1]), *ordered[-1:])))
