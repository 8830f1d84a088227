"""The findings on memory, and each node's figures: on simulated clusters, and on made-up documents."""

import random
import re
from dataclasses import replace

import pytest

from tests.support.api.complete import complete
from tests.support.api.page_documents import info, member, views
from tests.support.simulation.cluster import node_ids, start_cluster
from zephyr.api.admin.health import health_page
from zephyr.api.admin.history import STEP_S, LoadHistory
from zephyr.chaos.sim.world.admin import debug_cluster
from zephyr.chaos.sim.world.machines import MachineSimulation
from zephyr.diagnosis.findings import diagnose
from zephyr.diagnosis.load import node_loads
from zephyr.diagnosis.overview import overview
from zephyr.diagnosis.survey import Survey
from zephyr.diagnosis.zones import shares
from zephyr.documents.cluster import NodeEntry
from zephyr.node.view import NodeView
from zephyr.protocol.requests import ReadRequest, WriteRequest
from zephyr.ring.ring import RingMember
from zephyr.telemetry.request_counts import RequestCounts

MIB = 1 << 20
VALUE = random.Random(1).randbytes(16_000)
HELD = 48
"""About so many values fit into a node of one MiB."""


class Clients(MachineSimulation):
    """Counts reads and samples the load, as the API of a real node does."""

    def __init__(self, *arguments, **options):
        super().__init__(*arguments, **options)
        self.own_settings = {}
        self.counts = {}
        self.histories = {}

    def settings_of(self, node_id):
        return replace(super().settings_of(node_id), **self.own_settings.get(node_id, {}))

    def start(self, node_id, host=""):
        super().start(node_id, host)
        self.counts[node_id] = RequestCounts()
        self.histories[node_id] = LoadHistory(self.counts[node_id])

    def write(self, key, value=VALUE):
        assert self.ask("n1", WriteRequest(key, value)).failure is None

    def read(self, key, through="n1"):
        outcome = self.ask(through, ReadRequest(key))
        if outcome.record is None:
            self.counts[through].count_miss(outcome.removal)
        else:
            self.counts[through].hits += 1
        return outcome.record is not None

    def play(self, work, times, samples=3):
        """Call `work` so many times in each sample."""
        for sample in range(samples + 1):
            for _ in range(times if sample else 0):
                work()
            self.wait(STEP_S)
            for node_id, history in self.histories.items():
                history.sample(NodeView(self.node(node_id)).store_usage(), self.instant(node_id))

    def look(self):
        """Return the codes and nodes of the findings, the first screen, and health."""
        document = debug_cluster(self, "n1")
        for entry in document["nodes"]:
            history = self.histories[entry["id"]]
            entry["info"].update(
                recent=history.recent(), last_minute=history.last_minute(), miss_causes_recent=history.recent_causes()
            )
        survey = Survey("n1", document["nodes"])
        diagnosis = diagnose(survey)
        found = [" ".join([item["code"], *item["nodes"]]) for item in diagnosis.findings if not item["past"]]
        return (
            found,
            overview(survey, diagnosis, document["slots_by_copies"], 2),
            health_page("n1", document["nodes"], []),
        )


def started(own_settings=None, memory=MIB):
    cluster = start_cluster(0, kind=Clients, memory=memory, value_max=20_000)
    cluster.own_settings = own_settings or {node: {} for node in ("n1", "n2", "n3")}
    cluster.start_nodes(*cluster.own_settings)
    cluster.until(lambda: cluster.is_serving(list(cluster.own_settings)))
    return cluster


@pytest.mark.parametrize("factor", [2, pytest.param(100, marks=pytest.mark.nightly)])
def test_a_working_set_beyond_the_memory_is_told_to_add_memory(factor):
    cluster, rng = started(), random.Random(factor)
    for number in range(2 * HELD):
        cluster.write(b"%d" % number)

    def use():
        key = b"%d" % rng.randrange(factor * HELD)
        cluster.read(key, rng.choice(["n1", "n2"])) or cluster.write(key)

    cluster.play(use, 30)
    found, shown, health = cluster.look()
    assert (found, shown["status"], health["healthy"]) == (["thrashing n1 n2 n3"], "warning", True)
    assert health["notices"] == [shown["summary"]]


@pytest.mark.parametrize(
    ("hits", "lookups"), [(4, 1), *(pytest.param(*it, marks=pytest.mark.nightly) for it in ((2, 0), (0, 10)))]
)
def test_a_full_cache_under_steady_writes_is_healthy_however_many_unwritten_keys_one_node_is_asked_for(hits, lookups):
    cluster, numbers = started(), iter(range(10_000))
    for _ in range(HELD + 10):
        cluster.write(b"%d" % next(numbers))

    def use():
        key = b"%d" % next(numbers)
        cluster.write(key)
        assert all(cluster.read(key) for _ in range(hits))
        assert not any(cluster.read(b"revoked:%d" % next(numbers), "n3") for _ in range(lookups))

    cluster.play(use, 11)
    found, shown, health = cluster.look()
    assert (found, shown["status"], health["notices"]) == ([], "healthy", [])
    assert (shown["redundancy"], health["evicting"]) == ("at once; keys have up to 3 copies", ["n1", "n2", "n3"])


@pytest.mark.parametrize("is_joining", [True, pytest.param(False, marks=pytest.mark.nightly)])
def test_a_node_with_far_too_little_memory_is_named_until_it_has_more(is_joining):
    cluster = started({f"n{number}": {} for number in (1, 2, 3)}, memory=16 * MIB)
    cluster.own_settings["n4"] = {"memory": MIB}

    def join():
        cluster.start("n4")
        cluster.until(lambda: cluster.is_serving(["n1", "n2", "n3", "n4"]))
        cluster.wait(5)

    if not is_joining:
        join()
    assert cluster.look()[1]["redundancy"] == "at once; each slot has 3 copies"
    for number in range(4 * HELD):
        cluster.write(b"%d" % number)
    if is_joining:
        join()
    found, shown, health = cluster.look()
    assert (found, shown["status"], health["healthy"]) == (["node-too-small n4"], "warning", True)
    assert (shown["redundancy"], health["evicting"]) == ("at once; many keys have fewer than 3 copies", ["n4"])
    assert re.fullmatch(r"n4 has too little memory, and holds only [2-4]\d% of its keys", shown["summary"])
    assert (shown["members"][0]["id"], shown["members"][0]["note"]) == ("n4", "too little memory")

    cluster.own_settings["n4"] = {}
    cluster.crash("n4")
    cluster.start("n4")
    for wait_s in (0.2, 1, 5):  # It is empty at first, and then copies.
        cluster.wait(wait_s)
        assert "node-too-small" not in [item["code"] for item in debug_cluster(cluster, "n1")["findings"]]


@pytest.mark.nightly
def test_a_full_cluster_lacks_no_memory_while_a_heavier_node_joins_or_another_restarts():
    cluster = started({f"n{number}": {"zone": zone} for number, zone in enumerate("abc", 1)})
    for number in range(3 * HELD):
        cluster.write(b"%d" % number)
    cluster.own_settings["n4"] = {"zone": "a", "weight": 4.0, "memory": 4 * MIB}
    for change in (lambda: cluster.start("n4"), lambda: (cluster.crash("n2"), cluster.start("n2"))):
        change()
        for wait_s in (0.2, 0.5, 1, 3, 15):
            cluster.wait(wait_s)
            shown = debug_cluster(cluster, "n1")
            assert {"node-too-small", "thrashing"}.isdisjoint(item["code"] for item in shown["findings"])
        assert shown["overview"]["status"] == "healthy"


class Documents:
    """What n1 collects from a healthy cluster, until a test changes the `infos`."""

    def __init__(self, size=5):
        self.ids = node_ids(size)
        self.infos = {node: info(node) for node in self.ids}

    def survey(self):
        rows = list(map(member, self.ids))
        entries = [
            {"id": node, "took_ms": 0, "views": views(node, *rows), "info": self.infos[node]} for node in self.ids
        ]
        return Survey("n1", [complete(entry, NodeEntry) for entry in entries])

    def diagnosis(self):
        return diagnose(self.survey())

    def found(self):
        return [" ".join([item["code"], *item["nodes"]]) for item in self.diagnosis().findings]


def filled(members, keys):
    """Return documents in which each member holds as many of its keys as fit. A member is (MiB, weight, zone)."""
    documents = Documents(len(members))
    ring = [RingMember(node, weight, zone) for node, (_, weight, zone) in zip(documents.ids, members, strict=True)]
    for owner, (mib, *_), share in zip(ring, members, shares(ring, 3), strict=True):
        items = min(mib * 1000, round(share * keys))
        documents.infos[owner.id].update(
            items=items, bytes=items * MIB // 1000, bytes_max=mib * MIB, evictions=round(share * keys) - items
        )
        documents.infos[owner.id].update(weight=owner.weight, zone=owner.zone)
    return documents


def small_nodes(documents):
    return [item["nodes"] for item in documents.diagnosis().findings if item["code"] == "node-too-small"]


@pytest.mark.parametrize("keys", [0, 100, 30_000, 10_000_000])
@pytest.mark.parametrize("zones", ["-----", "abcab", "abbcc", "abbbb", "abcde"])
@pytest.mark.parametrize("weights", [(1, 1, 1, 1, 1), (0.25, 1, 1, 1, 1), (8, 1, 1, 1, 1), (0.125, 0.5, 1, 2, 4)])
def test_nodes_whose_memory_matches_their_weights_are_never_too_small(weights, zones, keys):
    members = [(int(64 * weight), weight, zone) for weight, zone in zip(weights, zones, strict=True)]
    assert small_nodes(filled(members, keys)) == []


@pytest.mark.parametrize(
    ("members", "keys", "named"),
    [
        ([(256, 1, "")] * 5 + [(2, 1, "")], 20_000, [["n6"]]),
        ([(256, 1, "")] * 5 + [(2, 1, "")], 3_000, []),
        ([(256, 1, "")] * 4 + [(128, 1, "")], 10**7, [["n5"]]),
        ([(256, 1, "")] * 4 + [(200, 1, "")], 10**7, []),
        ([(256, 1, "")] * 2 + [(16, 1, "")] * 3, 10**6, [["n3", "n4", "n5"]]),
        ([(256, 1, "")] * 4 + [(2048, 1, "")], 10**7, []),
        ([(256, 1, "")] * 9 + [(256, 4, "")], 10**7, [["n10"]]),
        ([(256, 1, "a"), (256, 1, "b"), *[(64, 1, "c")] * 4], 10**7, []),
        ([(256, 1, ""), (2, 1, "")], 20_000, [["n2"]]),
        ([(2, 1, "")], 20_000, []),
    ],
)
def test_a_node_is_too_small_only_if_it_holds_far_fewer_of_its_keys_than_most_peers(members, keys, named):
    assert small_nodes(filled(members, keys)) == named


@pytest.mark.parametrize("state", [{"slots_pending": 9}, {"evictions": 0, "bytes": 0}, {"bytes_max": 256 * MIB}])
def test_a_node_that_lacks_keys_for_another_reason_is_not_too_small(state):
    documents = filled([(256, 1, "")] * 4 + [(2, 1, "")], 20_000)
    documents.infos["n5"].update(state)
    assert small_nodes(documents) == []


def loaded(*, hits=0, evictions=0, is_full=True, **causes):
    """Return three owners of 100,000 small entries. The reads of six seconds go through n1."""
    documents = Documents(3)
    for node, figures in documents.infos.items():
        step = {"seconds": 6, "evictions": evictions}
        if node == "n1":
            step |= {"hits": hits, "misses": sum(causes.values())}
            figures["miss_causes_recent"] = causes
        figures.update(items=100_000, ghosts=15_000, evictions=10**7, bytes=MIB * is_full, bytes_max=MIB, recent=[step])
    return documents


@pytest.mark.parametrize(
    ("load", "is_short"),
    [
        pytest.param({"hits": 5000, "evicted": 750, "unknown": 4250, "evictions": 50}, True, id="twice, forgotten"),
        pytest.param({"hits": 100, "evicted": 15, "unknown": 9885}, True, id="100 times, only read"),
        pytest.param({"unknown": 3000, "evictions": 3000}, True, id="a loop over 100 times"),
        pytest.param({"unknown": 30_000, "evictions": 3000}, False, id="lookups beside many writes"),
        pytest.param({"unknown": 1000, "evictions": 1000}, False, id="long lives"),
        pytest.param({"hits": 5000, "unknown": 4000, "evictions": 4000}, False, id="most reads hit"),
        pytest.param({"hits": 5000, "evicted": 50, "unknown": 9000, "evictions": 50}, False, id="a few evicted"),
        pytest.param({"hits": 5000, "evicted": 500, "evictions": 500}, False, id="a long tail"),
        pytest.param({"hits": 10, "expired": 9000, "unknown": 50, "evictions": 9000}, False, id="short TTLs"),
        pytest.param({"hits": 10, "evicted": 900, "is_full": False}, False, id="memory was added"),
        pytest.param({"evicted": 20, "evictions": 20}, False, id="too few reads"),
    ],
)
def test_more_memory_is_advised_only_where_it_would_prevent_many_misses(load, is_short):
    assert loaded(**load).found() == ["thrashing n1 n2 n3"] * is_short


def after_a_minute(causes, evictions=0):
    documents = loaded()
    for figures in documents.infos.values():
        figures["last_minute"] = {"seconds": 60, "evictions": evictions}
    documents.infos["n1"]["last_minute"]["misses"] = sum(causes.values())
    documents.infos["n1"]["miss_causes_recent"] = causes
    return documents


def test_a_burst_of_misses_is_named_for_a_minute():
    assert after_a_minute({"evicted": 90}).found() == ["thrashing n1 n2 n3"]


def test_lookups_of_unwritten_keys_after_a_bulk_load_are_healthy():
    assert after_a_minute({"unknown": 9000}, evictions=90_000).found() == []


def test_each_node_has_its_figures_and_those_far_above_the_usual_stand_out():
    def entry(node, **durations):
        step = {"seconds": 2, "requests": sum(durations.values()), "hits": 0, "misses": 0, "evictions": 0}
        return node, {"bytes": 1, "bytes_max": 2, "recent": [step | {"durations": durations}] * bool(durations)}

    infos = [
        entry("usual", **{"0.001": 99, "1.0": 1}),
        entry("near", **{"0.01": 100}),
        entry("slow", **{"0.001": 97, "+Inf": 3}),
        entry("busy", **{"0.001": 400}),
        entry("idle", **{"0.001": 8, "1.0": 2}),
        entry("garbled", **{"x": 50, "nan": 0, "-inf": 50}),
        entry("old"),
    ]
    loads = node_loads(type("Survey", (), {"infos": dict(infos)}))
    assert {node: (load["requests_per_s"], load["p99_s"], *load["outliers"]) for node, load in loads.items()} == {
        "usual": (50, 0.001),
        "near": (50, 0.01),
        "slow": (50, 10.0, "latency"),
        "busy": (200, 0.001, "requests"),
        "idle": (5, 1.0),
        "garbled": (50, 0.0),
        "old": (None, None),
    }


def test_a_node_is_not_marked_as_slow_beside_peers_that_show_a_similar_latency():
    documents = Documents(3)
    for node, slowest in zip(documents.ids, ({"0.05": 5}, {"0.025": 1}, {"0.025": 1}), strict=True):
        documents.infos[node]["recent"] = [{"seconds": 2, "requests": 45, "durations": {"0.005": 40} | slowest}]
    loads = node_loads(documents.survey()).values()
    assert [(load["p99_s"], load["outliers"]) for load in loads] == [(0.05, []), (0.025, []), (0.025, [])]
