"""The key browser on whole nodes in virtual time: what it shows, what it leaves alone, and its limits."""

import copy
from urllib.parse import quote, unquote_to_bytes

import pytest

from tests.support.simulation.cluster import IDS
from tests.support.simulation.large_hash import block, hset
from tests.support.simulation.listed_keys import plant
from tests.support.simulation.replication import owners_of, synced_cluster
from zephyr.api.admin import browser
from zephyr.api.admin.browser import KeyBrowser
from zephyr.api.errors import RefusedError
from zephyr.chaos.values import incompressible
from zephyr.config import SLOTS
from zephyr.node.view import NodeView
from zephyr.protocol.limits import PREVIEW_ITEMS_MAX
from zephyr.protocol.model import FlushRequest, ReadRequest, WriteRequest
from zephyr.replication.queries import sampling, scan_part
from zephyr.ring.slots import key_slot
from zephyr.store.record import pack_record
from zephyr.store.store import Store

KEY = b"user:1"
NAMES = [b"user:%d" % number for number in range(60)]
FIELDS = {b"field-%d" % number: b"%040d" % number for number in range(1000)}
DOCUMENT_S_MAX = 3.1
"""The page waits for 4 s."""


class Browsing:
    """The browser of one simulated node, and its backend."""

    def __init__(self, cluster, node_id="n1"):
        self.cluster, self.node_id, self.asked = cluster, node_id, []
        self._browser = KeyBrowser(self, cluster.instant, lambda: NodeView(cluster.node(node_id)))

    def submit(self, request, _now, done):
        self.asked.append(request)
        asked = self.cluster.submit(self.node_id, request)
        self.cluster.until(lambda: asked in self.cluster.surveys, poll_s=0.005)
        done(asked[1], self.cluster.surveys.pop(asked))
        return asked[1]

    async def get(self, name, **parameters):
        """Return a document, or the status of its refusal."""
        query = "&".join(f"{name}={quote(v if isinstance(v, bytes) else str(v))}" for name, v in parameters.items())
        began_s = self.cluster.now_s
        try:
            return await getattr(self._browser, name)(query.encode())
        except RefusedError as refused:
            self.refusal = refused.detail
            return refused.problem.status
        finally:
            assert self.cluster.now_s - began_s < DOCUMENT_S_MAX

    async def names(self, **parameters):
        names, cursor = [], ""
        while cursor is not None:
            page = await self.get("keys", cursor=cursor, **parameters)
            names += [unquote_to_bytes(row["key"]) for row in page["keys"]]
            cursor = page["cursor"]
        return sorted(names)

    async def string(self, key):
        value = await self.get("value", key=key)
        return value if isinstance(value, int) else unquote_to_bytes(value["items"][0]["value"]["text"])


@pytest.fixture
def cluster():
    return synced_cluster(redis="6379")


def put(cluster, node_id, key, value, **fields):
    unix_ms = cluster.instant().unix_ms
    record = pack_record(cluster.node("n1").clock.stamp(unix_ms), value, **fields)
    cluster.node(node_id).store.apply(key_slot(key), key, record, unix_ms)
    return record


def traces(cluster):
    """Return all that a use, a repair or a write would change at any node."""
    found = {}
    for node_id in IDS:
        node = cluster.node(node_id)
        store = node.store
        entries = {slot: store.entries(slot) for slot in store.occupied_slots()}
        recency = {key: store.values.recency(key) for held in entries.values() for key in held}
        uses = store.uses._tables, store.uses.unreported, store._use_count, store.hot_keys.seen
        found[node_id] = copy.deepcopy((entries, recency, uses, node.coordinator.context.repaired_count))
    return found


async def test_browsing_uses_repairs_and_prolongs_nothing_at_any_owner(cluster, monkeypatch):
    plant(cluster, NAMES, expires_unix_ms=cluster.instant().unix_ms + 60_000)
    assert cluster.ask("n1", block(hset(FIELDS, b"large")), wait_s=0.3).failure is None
    assert cluster.ask("n1", block(hset({b"a": b"b"}, b"small")), wait_s=0.3).failure is None
    cluster.wait(1)
    put(cluster, owners_of(cluster, KEY)[0], KEY, b"at one owner only")
    touched = []
    for node_id in IDS:
        monkeypatch.setattr(
            cluster.node(node_id).store.values.protection.ordinary, "touch", touched.append, raising=False
        )
    before = traces(cluster)
    for node_id in ("n1", "n4"):
        browsing = Browsing(cluster, node_id)
        assert await browsing.names() == sorted([*NAMES, b"large", b"small"])
        assert (await browsing.get("prefixes"))["keys"] == len(NAMES) + 2
        for key in (KEY, NAMES[2], b"large", b"small"):
            assert (await browsing.get("value", key=key))["items"]
    assert (traces(cluster), touched) == (before, [])
    cluster.ask("n1", ReadRequest(NAMES[2]), wait_s=0.05)
    assert traces(cluster) != before, "a read would be seen"


def lose(cluster, owner):
    put(cluster, owner, KEY, b"new")
    cluster.node(owner).store.lose(key_slot(KEY), KEY)


def expire(cluster, owner, *, is_removed=False):
    unix_ms = cluster.instant().unix_ms
    put(cluster, owner, KEY, b"new", expires_unix_ms=unix_ms - 1)
    if is_removed:
        cluster.node(owner).store.expire(unix_ms + 60_000, 100)


ENDS = {
    "deleted": lambda cluster, owner: put(cluster, owner, KEY, b"", tombstone=True),
    "expired": expire,
    "expired and removed": lambda *arguments: expire(*arguments, is_removed=True),
    "overwritten and evicted": lose,
}


async def test_an_old_value_is_not_shown_if_any_owner_knows_of_its_end(cluster):
    owners = owners_of(cluster, KEY)
    for name, end in ENDS.items():
        for knowing in owners:
            old = put(cluster, owners[0], KEY, b"old")
            for owner in owners[1:]:
                cluster.node(owner).store.apply(key_slot(KEY), KEY, old, cluster.instant().unix_ms)
            browsing = Browsing(cluster, owners[0])
            assert await browsing.string(KEY) == b"old"
            end(cluster, knowing)
            assert await browsing.string(KEY) == 404, (name, knowing)
            assert await browsing.names(prefix=KEY) == [], (name, knowing)


@pytest.mark.nightly
async def test_the_last_copy_and_the_newest_value_are_shown(cluster):
    first, second, third = owners_of(cluster, KEY)
    cluster.ask("n1", WriteRequest(KEY, b"old"), wait_s=0.3)
    for owner in (first, second):
        cluster.node(owner).store.lose(key_slot(KEY), KEY)
    assert await Browsing(cluster, first).string(KEY) == b"old"
    put(cluster, second, KEY, b"new")
    assert await Browsing(cluster, third).string(KEY) == b"new"


@pytest.mark.nightly
async def test_flushed_keys_are_in_no_document_before_they_are_swept(cluster, monkeypatch):
    plant(cluster, [*NAMES, b"kept:1"])
    cluster.ask("n1", block(hset(FIELDS, b"user:large")), wait_s=0.3)
    monkeypatch.setattr(Store, "sweep", lambda *_: False)
    stamp = cluster.ask("n1", WriteRequest(b"user:\0", None), wait_s=0.3).version
    assert cluster.ask("n1", FlushRequest(b"user:", stamp, 5.0), wait_s=2).failure is None
    assert sum(cluster.node(node_id).store.items for node_id in IDS) > 2 * len(NAMES)
    browsing = Browsing(cluster)
    assert await browsing.string(KEY) == 404
    sample = await browsing.get("prefixes")
    assert (sample["keys"], [row["prefix"] for row in sample["prefixes"]]) == (1, ["kept%3A"])
    assert await browsing.names() == [b"kept:1"]


@pytest.mark.nightly
async def test_a_large_collection_is_previewed_through_any_node_by_an_owner_with_its_body(cluster):
    cluster.ask("n1", block(hset(FIELDS, KEY)), wait_s=0.3)
    owners = owners_of(cluster, KEY)
    for owner in owners:
        for node_id in IDS:
            value = await Browsing(cluster, node_id).get("value", key=KEY)
            pairs = {tuple(item[name]["text"].encode() for name in ("field", "value")) for item in value["items"]}
            assert (value["type"], value["length"], len(pairs)) == ("hash", len(FIELDS), PREVIEW_ITEMS_MAX)
            assert pairs < FIELDS.items()
        cluster.node(owner).store.bodies.find = lambda *_: None
    value = await Browsing(cluster).get("value", key=KEY)
    assert (value["type"], value["length"], value["items"]) == ("hash", None, [])


@pytest.mark.nightly
async def test_a_search_for_a_missing_prefix_ends_early_and_goes_on_by_its_cursor(cluster, monkeypatch):
    monkeypatch.setattr(scan_part, "LOOKED_MAX", 10)
    plant(cluster, [b"key-%d" % number for number in range(1000)])
    browsing = Browsing(cluster)
    page = await browsing.get("keys", prefix="nothing")
    assert (page["keys"], len(browsing.asked)) == ([], 64)
    assert 0 < page["searched"] < 1
    assert (await browsing.get("keys", prefix="nothing", cursor=page["cursor"]))["searched"] > page["searched"]


@pytest.mark.nightly
async def test_a_bounded_sample_finds_the_shares_despite_a_hash_tag_and_one_large_collection(cluster, monkeypatch):
    monkeypatch.setattr(sampling, "KEYS_OF_ALL", 5 * 40)
    spread, tagged = [b"app:user:%d" % n for n in range(4000)], [b"app:cart:{1}%d" % n for n in range(2000)]
    plant(cluster, [*spread, *tagged])
    plant(cluster, [b"other:%d" % number for number in range(500)], database=3)
    cluster.ask("n1", block(hset({**FIELDS, b"big": bytes(500_000)}, b"app:report:1")), wait_s=0.3)
    store = cluster.node(owners_of(cluster, b"app:report:1")[0]).store
    memory = {
        "app%3Auser%3A": sum(store.values.size(name, bytes(17)) for name in spread),
        "app%3Acart%3A": sum(store.values.size(name, bytes(17)) for name in tagged),
        "app%3Areport%3A": store.values.size(b"app:report:1", store.stored(key_slot(b"app:report:1"), b"app:report:1")),
    }
    browsing = Browsing(cluster)
    sample = await browsing.get("prefixes", prefix="app:")
    assert (sample["keys"], sample["slots"]) == (6001, SLOTS)
    assert sample["sampled"] <= 8 * 5 * 40
    assert {row["prefix"]: row["memory_bytes"] for row in sample["prefixes"]} == pytest.approx(memory, rel=0.05)
    other = await browsing.get("prefixes", database=3)
    assert [(row["prefix"], row["keys"]) for row in other["prefixes"]] == [("other%3A", 500)]
    assert await browsing.names(database=3, prefix="other:49") == [b"other:49", *(b"other:49%d" % n for n in range(10))]
    assert await browsing.string(b"other:1") == 404


async def test_each_prefix_has_its_share_of_memory_without_a_ttl(cluster):
    plant(cluster, [b"leak:1", b"leak:2", b"mixed:1"])
    plant(cluster, [b"session:1", b"mixed:2"], expires_unix_ms=cluster.instant().unix_ms + 60_000)
    cluster.ask("n1", block(hset(FIELDS, b"large:1")), wait_s=0.3)
    shares = {row["prefix"]: row["no_ttl_share"] for row in (await Browsing(cluster).get("prefixes"))["prefixes"]}
    assert shares == pytest.approx({"leak%3A": 1, "large%3A": 1, "mixed%3A": 0.5, "session%3A": 0}, abs=0.2)


@pytest.mark.nightly
async def test_each_giant_among_many_large_collections_has_its_own_memory(cluster, monkeypatch):
    monkeypatch.setattr(sampling, "SAMPLE_KEYS_MAX", 8)
    carts, giants = [b"cart:{1}%d" % number for number in range(20)], [b"a:{1}", b"b:{1}"]
    for key in (*carts, *giants):
        cluster.ask("n1", block(hset({b"field": bytes(400_000 if key in giants else 17_000)}, key)), wait_s=0.3)
    store = cluster.node(owners_of(cluster, b"{1}")[0]).store
    true = {key: store.values.size(key, store.stored(key_slot(key), key)) for key in store.bodies.holdings}
    memory = {row["prefix"]: row["memory_bytes"] for row in (await Browsing(cluster).get("prefixes"))["prefixes"]}
    assert [memory["a%3A"], memory["b%3A"]] == [true[key] for key in giants]
    assert memory["cart%3A"] == pytest.approx(sum(true[key] for key in carts), abs=sum(true.values()) / 8 / 2)


@pytest.mark.nightly
async def test_a_prefix_with_many_keys_is_named_although_they_take_little_memory(cluster):
    plant(cluster, [b"flag:%d" % number for number in range(10)])
    for number in range(browser.PREFIXES_MAX + 5):
        cluster.ask("n1", WriteRequest(b"%d:image" % number, incompressible(20_000)), wait_s=0.3)
    named = (await Browsing(cluster).get("prefixes"))["prefixes"]
    assert (len(named), named[-1]["prefix"], named[-1]["keys"]) == (browser.PREFIXES_MAX, "flag%3A", 10)


@pytest.mark.nightly
async def test_only_the_largest_of_many_prefixes_are_named_and_all_count(cluster):
    plant(cluster, [b"%d:key" % number for number in range(300)] + [b"a_b:1", b"a_b:2", b"a_1", b"a_2", b"a_3", b"a"])
    sample = await Browsing(cluster).get("prefixes")
    assert (sample["keys"], len(sample["prefixes"])) == (306, browser.PREFIXES_MAX)
    assert [(row["prefix"], row["keys"]) for row in sample["prefixes"][:2]] == [("a_", 3), ("a_b%3A", 2)]


@pytest.mark.nightly
async def test_all_documents_come_in_time_beside_a_silent_node_and_a_dead_one(cluster):
    plant(cluster, NAMES)
    cluster.stop("n3")
    browsing = Browsing(cluster)
    sample = await browsing.get("prefixes")
    assert sample["slots"] > 0.9 * SLOTS
    assert sample["keys"] == pytest.approx(len(NAMES), rel=0.1)
    assert await browsing.names(limit=40, prefix="user:1") == sorted(name for name in NAMES if name.startswith(KEY))
    cluster.crash("n3")
    assert await browsing.names() == sorted(NAMES)
    assert await browsing.string(KEY) == b""


@pytest.mark.nightly
async def test_one_owner_alone_shows_no_value(cluster):
    cluster.ask("n1", WriteRequest(KEY, b"old"), wait_s=0.3)
    first, *others = owners_of(cluster, KEY)
    for owner in others:
        cluster.stop(owner)
    assert await Browsing(cluster, first).string(KEY) == 503


@pytest.mark.nightly
async def test_no_earlier_value_is_shown_while_the_ring_grows(cluster):
    keys = NAMES[:8]
    cluster.start_nodes("n6", "n7", "n8")
    steps, turn = set(), 0
    while (len(cluster.node("n1").record.ids), cluster.node("n1").record.step) != (8, "settled"):
        key, turn = keys[turn % len(keys)], turn + 1
        value = None if turn % 3 == 0 else b"%d" % turn
        written = cluster.submit("n2", WriteRequest(key, value))
        cluster.until(lambda written=written: cluster.has_ended(written), poll_s=0.005)
        assert cluster.outcome(written).failure is None
        assert await Browsing(cluster).string(key) == (value or 404)
        if cluster.node("n1").record.step not in steps:
            steps.add(cluster.node("n1").record.step)
            assert (await Browsing(cluster).get("prefixes"))["keys"] <= 2 * len(keys)
        assert cluster.now_s < 60, "the change ends"
    assert len(steps) > 1
