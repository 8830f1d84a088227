"""Deaths and arrivals as a script, and what the diagnosis makes of them."""

from types import SimpleNamespace

from tests.support.api.page_documents import answer, cluster, diagnosed, info, member, views
from tests.support.api.surveys import NOW_MS
from tests.support.simulation.cluster import node_ids
from zephyr.node.member_changes import MemberChanges
from zephyr.protocol.model import Member


class Script:
    """Shows the same views to the `MemberChanges` of each observer. Each step takes a second."""

    def __init__(self, steps=""):
        self.now_s, self.heard_s, self.started_s = 100.0, {}, dict.fromkeys(node_ids(5), 0.0)
        self.members = {node: {"gossip": "alive", "in_ring": True, "epoch": 1} for node in node_ids(5)}
        self.observers = {node: MemberChanges(self, None) for node in ("n1", "n2")}
        self.names = {}
        self.show("n1")
        self.play(steps)

    def play(self, steps):
        for step in filter(None, steps.split(", ")):
            verb, argument = step.split()
            getattr(self, verb)(argument)
        return self

    def status(self, node):
        return SimpleNamespace(heard_s=self.heard_s[node])

    def show(self, node, **changes):
        self.now_s += 1
        self.members[node] = self.members.get(node, {"in_ring": False, "epoch": 0}) | changes
        self.heard_s |= {item: self.now_s for item, row in self.members.items() if row["gossip"] == "alive"}
        rows = [
            SimpleNamespace(member=Member(item, "", "", "", row["epoch"]), is_restarting=False, **row)
            for item, row in self.members.items()
        ]
        for observer in self.observers.values():
            observer.follow(SimpleNamespace(members=rows, owners=["n1"]), self.now_s)

    def wait(self, seconds):
        self.now_s += int(seconds)

    def hang(self, node):
        self.show(node, gossip="suspect")

    def kill(self, node):
        self.show(node, gossip="dead")
        self.show(node, in_ring=False)

    def boot(self, node):
        self.show(node, gossip="alive", epoch=round(self.now_s))
        self.started_s[node] = self.now_s

    def start(self, node):
        self.boot(node)
        self.admit(node)

    def admit(self, node):
        self.show(node, in_ring=True)

    def resume(self, node):
        self.show(node, gossip="alive")
        self.admit(node)

    def evict(self, node):
        self.show(node, in_ring=False)

    def leave(self, node):
        self.show(node, gossip="left")
        self.evict(node)

    def document(self, *, rows_of=lambda _row: True):
        rows = [
            member(
                node, name=self.names.get(node, node), in_ring=row["in_ring"],
                gossip={"state": row["gossip"], "since_s": self.now_s - self.heard_s[node]},
                etcd={"state": "registered" if row["gossip"] == "alive" else "absent"},
            )
            for node, row in self.members.items()
        ]  # fmt: skip
        entries = []
        for row in rows:
            if row["gossip"]["state"] == "alive":
                node = row["id"]
                seen = self.observers[node].changes(self.now_s) if node in self.observers else []
                said = views(node, *filter(rows_of, rows), observations={"turnover": seen}, now_unix_ms=NOW_MS)
                entries.append(answer(said, info(node, uptime_s=self.now_s - self.started_s[node])))
        return diagnosed(cluster(*entries))

    def down(self):
        document = self.document()
        assert (document["overview"]["status"] == "healthy") == (document["lead"] is None)
        return " ".join(document["lead"]["nodes"]) if document["lead"] else ""
