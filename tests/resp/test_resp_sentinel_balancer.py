"""Which node each client of the Sentinel port gets, among nodes whose views a test sets."""

from collections import Counter
from itertools import combinations, permutations
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from zephyr.api.resp.cluster.masters import MasterCandidate
from zephyr.api.resp.cluster.sentinel_balancer import REPEAT_S, SentinelBalancer, chosen
from zephyr.config import Settings
from zephyr.protocol.model import Member
from zephyr.protocol.operations.cluster import ReportReadiness

HOSTS = [f"10.0.0.{number}" for number in range(1, 31)]


def peers(names):
    return [MasterCandidate(name, f"{name}:1") for name in names]


def test_the_choice_depends_only_on_the_set_of_nodes_and_one_that_goes_moves_only_its_clients():
    for names in (subset for count in range(2, 6) for subset in combinations("abcde", count)):
        for host in HOSTS:
            first = chosen(host, peers(names)).id
            assert chosen(host, peers(names[::-1])).id == first
            for gone in {*names} - {first}:
                assert chosen(host, peers({*names} - {gone})).id == first
    assert chosen(HOSTS[0], []) is None


def test_the_choice_never_changes_because_sentinels_of_two_releases_must_agree():
    assert "".join(chosen(host, peers("abcd")).id for host in HOSTS) == "babaddaacdbdababcbbaadaadddbac"


@pytest.mark.parametrize("host", ["10.0.0.{}", "10.244.{}.2", "127.0.1.{}", "[fd00::{:x}]"])
@pytest.mark.parametrize("name", ["n{}", "zephyr-{}"])
def test_no_node_of_four_gets_more_than_half_of_thirty_clients(host, name):
    nodes = peers(map(name.format, range(1, 5)))
    counts = Counter(chosen(host.format(number), nodes).id for number in range(1, 31))
    assert len(counts) == 4
    assert max(counts.values()) <= 15


class BalancedNodes:
    """Four nodes. At each of them, every client has a subscriber, which goes where `+switch-master` sends it."""

    def __init__(self):
        self.now_s, self.nodes, self.spreads, self.cut, self.is_losing = 0.0, {}, {}, set(), False
        self.at, self.heard = {}, []
        for name in "abcd":
            self.start(name, epoch=1)
            self.nodes[name].is_ready = True
        self.wait()
        self.wait()
        self.at = {(name, host): self.answer(name, host) for name in "abcd" for host in HOSTS}
        self.heard.clear()

    def start(self, name, epoch):
        member = Member(name, "h:1", "h:1", "h:1", epoch).extended(sentinel=f"{name}:1", sentinel_port=f"{name}:2")
        node = SimpleNamespace(member=member, settings=Settings(redis_sentinel_port="2"), is_ready=False)
        node.readiness = lambda: () if node.is_ready else ("not ready",)
        self.nodes[name], self.spreads[name] = node, SentinelBalancer(node, self.tell, int, [b"mymaster"])

    def reaches(self, one, other):
        return frozenset((one, other)) not in self.cut

    def tell(self, names, _operation, fields):
        for name in names:
            if self.reaches(name, fields[0]) and not self.is_losing:
                self.spreads[name].receive(ReportReadiness.decode(fields), b"", None)

    def wait(self):
        self.now_s += REPEAT_S
        for name in [*self.nodes] * 2:
            rows = [
                SimpleNamespace(
                    member=node.member, in_ring=True, routable=self.reaches(name, other), is_restarting=False
                )
                for other, node in self.nodes.items()
            ]
            self.nodes[name].view = SimpleNamespace(members=rows, owners=(*self.nodes,))
            if change := self.spreads[name].poll(self.now_s):
                for host in HOSTS:
                    self.hear(name, host, change.events(host))

    def hear(self, name, host, events):
        for channel, text in events:
            self.heard.append((name, host, channel, text))
            if channel == b"+switch-master" and self.at:
                assert text.split()[1].decode() == self.at[name, host]
                self.at[name, host] = text.split()[3].decode()

    def answer(self, name, host):
        found = chosen(host, self.spreads[name].masters)
        return found and found.id

    def assert_spread_over(self, ready, sentinels="abcd"):
        for name in sentinels:
            for host in HOSTS:
                assert self.answer(name, host) == self.at[name, host] == chosen(host, peers(ready)).id

    def moved(self):
        return {host for _, host, channel, _ in self.heard if channel == b"+switch-master"}


@pytest.mark.parametrize("name", "abcd")
def test_a_restart_moves_only_the_clients_of_that_node_away_and_back(name):
    world, others = BalancedNodes(), "abcd".replace(name, "")
    own = {host for host in HOSTS if world.answer(name, host) == name}
    node = world.nodes[name]
    node.member, node.is_ready = replace(node.member, state="stopping"), False
    world.wait()
    world.assert_spread_over(others)
    downs = {(host, text.split()[0]) for _, host, channel, text in world.heard if channel == b"+sdown"}
    assert downs == {(host, b"master" if host in own else b"sentinel") for host in HOSTS}
    world.start(name, epoch=2)
    world.is_losing = True
    world.wait()
    world.assert_spread_over(others, sentinels=others)
    world.is_losing, world.nodes[name].is_ready = False, True
    world.wait()
    world.assert_spread_over("abcd")
    assert world.moved() == own


@pytest.mark.smoke
def test_no_sentinel_names_a_node_that_is_not_ready_and_a_lost_report_is_repeated():
    world = BalancedNodes()
    world.nodes["b"].is_ready, world.is_losing = False, True
    world.wait()
    world.is_losing = False
    world.wait()
    world.assert_spread_over("acd")
    world.spreads["a"].receive(ReportReadiness("b", 0, is_ready=True), b"", None)
    world.spreads["a"].poll(world.now_s)
    world.assert_spread_over("acd")


@pytest.mark.parametrize("order", [*map("".join, permutations("bcd"))])
@pytest.mark.parametrize("ready_links", [1, 2])
def test_a_sentinel_that_is_cut_off_leaves_its_subscribers_where_the_others_want_them(order, ready_links):
    world = BalancedNodes()
    for lost, other in enumerate(order, 1):
        world.cut.add(frozenset(("a", other)))
        world.nodes["a"].is_ready = 3 - lost >= ready_links
        world.wait()
    world.assert_spread_over("bcd", sentinels="bcd")
    for host in HOSTS:
        assert (world.answer("a", host), world.at["a", host]) == (None, world.at["b", host])
    world.cut, world.nodes["a"].is_ready = set(), True
    world.wait()
    world.assert_spread_over("abcd")
