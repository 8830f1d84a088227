"""MOVED among nodes whose views a test sets, and whose reports it delivers."""

import contextlib
import random
from collections import deque
from types import SimpleNamespace

import pytest

from zephyr.api.access import Role
from zephyr.api.resp.cluster.topology import HOLD_S, REPEAT_S, TRUST_S, Topology
from zephyr.api.resp.link import Link
from zephyr.api.resp.queued import MultiState
from zephyr.api.resp.run.redirects import STICKY_S, Redirects
from zephyr.api.resp.run.table import find
from zephyr.api.resp.server_port import ServerPort
from zephyr.api.resp.wire.packed_keys import PackedKeys
from zephyr.config import Settings
from zephyr.protocol.model import Instant, Member
from zephyr.protocol.operations.cluster import ReportSlotMap
from zephyr.redis.replies import CommandError

PORTS = {"a": 1, "b": 2, "c": 3}


class RedirectingNodes:
    def __init__(self, monkeypatch):
        self.now_s, self.reports, self.nodes, self.topologies = 0.0, deque(), {}, {}
        monkeypatch.setattr("zephyr.api.resp.run.redirects.monotonic_s", lambda: self.now_s)
        for name in PORTS:
            self.nodes[name] = node = SimpleNamespace(
                member=self.member(name),
                settings=Settings(redis_cluster_port="1"),
                record=None,
                placement_generation=0,
                live_owners=lambda _slot: (),
                readiness=tuple,
            )
            self.topologies[name] = Topology(node, self.tell, 0.0)
        self.agree("abc")

    def member(self, name, state="serving"):
        return Member(name, "h:1", "h:1", "h:1", 1, state=state).extended(redis=f"h:{PORTS[name]}")

    def tell(self, names, _operation, fields):
        self.reports += [(name, ReportSlotMap.decode(fields)) for name in names if name != fields[0]]

    def see(self, name, owners, lost="", leaving=""):
        """Give one node a ring in which all slots have these owners."""
        node = self.nodes[name]
        members = [self.member(other, "leaving" if other in leaving else "serving") for other in PORTS]
        rows = [
            SimpleNamespace(member=item, in_ring=True, routable=item.id not in lost, is_restarting=False)
            for item in members
        ]
        node.view = SimpleNamespace(members=rows, owners=(*PORTS,))
        live = tuple(owner for owner in owners if owner not in lost)
        node.live_owners, node.placement_generation = lambda _slot: live, node.placement_generation + 1
        self.topologies[name].poll(self.now_s)

    def agree(self, *view, **options):
        for name in PORTS:
            self.see(name, *view, **options)
        self.wait(HOLD_S)

    def wait(self, seconds, *, is_lost=False):
        self.deliver(is_lost=is_lost)
        self.now_s += seconds
        for topology in self.topologies.values():
            topology.poll(self.now_s)
        self.deliver(is_lost=is_lost)

    def deliver(self, *, is_lost=False):
        while self.reports:
            name, report = self.reports.popleft()
            if not is_lost:
                self.topologies[name].receive(report, b"", Instant(self.now_s, 0))

    def connect(self, name):
        return Connection(self, name)


class Connection(SimpleNamespace):
    def __init__(self, world, name):
        super().__init__(multi=MultiState(), link=Link(print, print, print, print))
        self.server_port = ServerPort("redis_cluster_port", world.nodes[name].settings)
        self.api = SimpleNamespace(topology=world.topologies[name])
        self.caller = SimpleNamespace(token=SimpleNamespace(role=Role.WRITE))
        self.commands, self.redirects = world.nodes[name], Redirects()

    def __call__(self, text):
        """Return the node that a command is sent to, an error, or None if it runs here."""
        words = text.encode().split()
        try:
            self.redirects.check(self, find(words), words)
        except CommandError as error:
            return {f":{port}": name for name, port in PORTS.items()}.get(str(error)[-2:], str(error))
        return None


@pytest.fixture
def world(monkeypatch):
    return RedirectingNodes(monkeypatch)


@pytest.mark.parametrize(
    ("command", "target"),
    [("GET k", "a"), ("EVALSHA 00 1 k", "a"), ("MSET {k}1 x {k}2 y", "a"), ("RENAME {k}1 {k}2", "a"),
     ("RENAMENX {k}1 {k}2", "a"), ("RENAMENX j k", None),
     ("MGET j k", None), ("EVAL x 0 k", None), ("WATCH k", None), ("SCAN 0", None), ("PING", None)],
)  # fmt: skip
def test_only_a_command_on_one_slot_of_another_node_is_redirected(world, command, target):
    assert (world.connect("b")(command), world.connect("a")(command)) == (target, None)


def test_a_client_that_has_not_logged_in_learns_no_address(world):
    connection = world.connect("b")
    connection.caller.token.role = Role.NONE
    assert connection("GET k") is None


def test_a_node_that_stops_sends_its_clients_to_the_next_owner(world):
    world.agree("abc", leaving="a")
    assert [world.connect(name)("GET k") for name in PORTS] == ["b", None, "b"]


@pytest.mark.parametrize("view", [{"owners": "bac"}, {"owners": "abc", "leaving": "a"}])
def test_nodes_that_disagree_serve_for_as_long_as_that_lasts(world, view):
    world.see("a", **view)
    for seconds in (0, HOLD_S, REPEAT_S, TRUST_S):
        world.wait(seconds)
        assert [world.connect(name)("GET k") for name in PORTS] == [None] * 3


def test_a_lost_report_is_repeated_and_an_old_one_is_not_trusted(world):
    world.wait(TRUST_S, is_lost=True)
    assert world.connect("b")("GET k") is None
    world.wait(REPEAT_S)
    assert world.connect("b")("GET k") == "a"


def test_no_client_is_sent_back_however_the_views_change(world):
    rng, connections, hops = random.Random(1), {name: world.connect(name) for name in PORTS}, 0
    for _ in range(60):
        owners = rng.choice(["abc", "bac", "cba"])
        for name in rng.sample([*PORTS], rng.choice([1, 3, 3])):
            world.see(name, owners)
            for _ in range(rng.choice([0, 1, 8])):
                for first in PORTS:
                    path = [first]
                    while target := connections[path[-1]]("GET k"):
                        connections[path[-1]].redirects.end_burst()
                        assert target not in path
                        path.append(target)
                    hops += len(path) - 1
                world.wait(0.1)
    assert hops > 100


def test_commands_behind_a_redirected_one_follow_it_although_the_slot_has_come_back(world):
    connection = world.connect("b")
    assert connection("SET k 1") == "a"
    world.see("b", "bac")
    assert [connection(text) for text in ("SET k 2", "MGET j k", "GET j")] == ["a", "a", None]
    connection.redirects.end_burst()
    connection.multi.open(0)
    assert connection("SET k 3") == "a", "it may have crossed the MOVED on its way"
    connection.redirects.end_burst()
    world.wait(STICKY_S + 0.01)
    assert (connection("SET k 4"), connection.link.has_quit) == (None, False)


@pytest.mark.smoke
def test_a_pipeline_that_outlasts_the_hold_ends_its_connection(world):
    connection = world.connect("b")
    connection("SET k 1")
    world.wait(HOLD_S)
    assert (connection("SET k 2"), connection.link.has_quit) == ("a", False)
    world.agree("bac")
    assert (connection("SET k 3"), connection.link.has_quit) == ("a", True)


def test_a_node_that_is_cut_off_sends_cluster_clients_away(world):
    world.nodes["a"].readiness = lambda: ("too few owners",)
    world.see("a", "abc", lost="bc")
    connection = world.connect("a")
    assert connection("GET k").startswith("CLUSTERDOWN")
    assert connection.link.has_quit
    world.wait(TRUST_S, is_lost=True)
    target = world.connect("a")("GET k")
    assert (target in "bc", world.connect(target)("GET k")) == (True, None), "it does not send the client back"
    assert world.connect("a")("GET k").startswith("CLUSTERDOWN"), "nor could one that is cut off too, for ever"
    world.nodes["a"].settings = Settings(read_quorum="1")
    assert world.connect("a")("GET k") is None


def test_asking_whether_a_queued_read_would_be_refused_changes_nothing(world):
    def would_refuse(connection):
        return connection.redirects.would_refuse_queued(connection, find([b"get", b"k"]), [b"get", b"k"])

    connection = world.connect("b")
    assert not would_refuse(connection), "a transaction is served here"
    assert (connection("GET k"), would_refuse(connection)) == ("a", True)
    connection.redirects.end_burst()
    assert would_refuse(connection)
    world.wait(STICKY_S + 0.01)
    assert not would_refuse(connection), "the question has not kept the slot redirected"

    world.nodes["a"].readiness = lambda: ("too few owners",)
    world.see("a", "abc", lost="bc")
    world.wait(TRUST_S, is_lost=True)
    connection = world.connect("a")
    assert (would_refuse(connection), connection.link.has_quit) == (True, False)
    assert connection("GET k") in ("b", "c"), "the question has not used up the one redirection of its slot"


def test_a_connection_that_has_listed_the_keys_of_other_nodes_may_use_them_for_a_while(world):
    connection = world.connect("b")
    connection.server_port.suspend_redirects(world.now_s + 1)
    assert connection("DEL k") is None
    world.wait(1)
    assert connection("DEL k") == "a"


@pytest.mark.parametrize(("other", "is_moved"), [(b"{a}1", True), (b"{b}1", False)])
def test_a_long_deletion_is_redirected_only_if_all_its_keys_share_a_slot(world, other, is_moved):
    connection, keys = world.connect("b"), PackedKeys(b"del")
    keys.add([b"{a}", other, b"{a}long"])
    with pytest.raises(CommandError, match="MOVED") if is_moved else contextlib.nullcontext():
        connection.redirects.check(connection, find([b"del", b"a"]), keys)


def test_a_very_long_command_is_served_here_unless_it_would_pass_a_redirected_one(world, monkeypatch):
    monkeypatch.setattr("zephyr.api.resp.run.redirects.MOVED_WORDS_MAX", 5)
    connection = world.connect("b")
    assert connection("MGET k k k k k") is None
    assert connection("MGET k k k k") == "a"
    assert connection("MGET 1 2 3 4 k") == "a"
