"""What the `/debug` page says of load, copies and the errors of applications, in a real browser without a node."""

import colorsys
import itertools
import re
import time
from typing import Any
from urllib.parse import quote

import pytest

from tests.support.api.complete import complete
from tests.support.api.page_documents import (
    Backend,
    answer,
    cluster,
    cut_off_cells,
    dead,
    expect,
    info,
    member,
    open_page,
    silence,
    views,
)
from zephyr.api.admin.misses import misses_summary
from zephyr.documents.info import Info

pytestmark = [pytest.mark.browser, pytest.mark.timeout(120)]

MEMBERS = (member("n1"), member("n2"), member("n3"))


def steps(count: int = 3, **values: Any) -> list[dict[str, Any]]:
    """Return the last steps of an even load."""
    end_unix_ms = time.time_ns() // 2_000_000_000 * 2000
    step = {"seconds": 2.0, "requests": 0, "hits": 0, "misses": 0, "evictions": 0, "bytes": 1 << 20, "durations": {}}
    return [{**step, "until_unix_ms": end_unix_ms - 2000 * back, **values} for back in reversed(range(count))]


def trouble(command: str, **values: Any) -> dict[str, Any]:
    return {
        "protocol": "redis", "command": command, "reason": "unknown-command", "count": 9, "recent": 4, "age_s": 1.0,
        "client": "10.0.0.7:5", "client_name": "", "detail": "no", **values,
    }  # fmt: skip


def slow(key: str | None, **values: Any) -> dict[str, Any]:
    return {
        "protocol": "redis", "command": "GET", "key": key, "database": 0, "client": "10.0.0.7:5", "client_name": "",
        "count": 1, "age_s": 1.0, "took_s": 0.02, "wait_s": 0.001, "run_s": 0.015, "reply_s": 0.004,
        "request_bytes": 20, "reply_bytes": 1 << 20, "is_large": True, **values,
    }  # fmt: skip


def with_infos(*infos: dict[str, Any], members: tuple[dict[str, Any], ...] = MEMBERS, **values: Any) -> dict[str, Any]:
    """Return a cluster whose nodes have these fields in `/info`."""
    nodes = [answer(views(f"n{number}", *members), info(f"n{number}", **own)) for number, own in enumerate(infos, 1)]
    return cluster(*nodes) | values


async def test_the_cluster_adds_the_load_of_its_nodes_and_a_late_reader_sees_the_past(new_page):
    busy = {"requests": 1000, "hits": 900, "misses": 100, "evictions": 6, "durations": {"0.001": 995, "0.25": 5}}
    stalled = {"requests": 40, "misses": 40, "seconds": 4.0, "durations": {"+Inf": 40}}
    backend = Backend(with_infos({"recent": steps(**busy)}, {"recent": steps(**stalled)}, {}))
    past = [
        {"id": "n1", "steps": steps(100, requests=8000)[:50]},
        {"id": "n2", "steps": steps(100, requests=2000)[:50]},
    ]
    backend.pages["/debug/history"] = {"nodes": past}
    page, seen = await open_page(new_page, backend)
    await expect(page.locator(".cards b")).to_have_text(["88 %", "> 10 s", "3.0 MiB", "3.0/s"])
    await expect(page.locator(".key-figures b")).to_have_text(["3 of 3", "1", "3.0 MiB", "88 %", "510/s"])
    first, _, without_samples = (page.locator(".figures tbody tr").nth(row).locator(".measure") for row in range(3))
    await expect(first).to_have_text(["500/s", "90 %", "1 ms", "1.0 MiB", "3.0/s"])
    await expect(without_samples).to_have_text(["\u2013", "\u2013", "\u2013", "1.0 MiB", "\u2013"])
    await expect(page.locator(".traffic .level-name").last).to_have_text("6k/s")
    await expect(page.locator(".figures .beside-title")).to_contain_text("the last 5 min")
    await expect(page.locator(".traffic .line")).to_have_count(2)  # The steps that no node has are a gap.
    assert (await page.locator(".cards .line").nth(2).get_attribute("d")).count("M") == 2
    assert sum(url.endswith("/debug/history") for url in seen.urls) == 1
    assert seen.complaints == []


async def test_slots_are_counted_by_their_live_copies_and_healing_by_its_slowest_node(new_page):
    fetching = {"slots_pending": 1000, "slots_pending_first": 4000, "copied_in_s": 12.3}
    behind = {"slots_pending": 234, "slots_pending_first": 468, "copied_in_s": 3.0}
    backend = Backend(with_infos(fetching, behind, {}, slots_by_copies=[7, 1000, 4096, 11281]))
    page, seen = await open_page(new_page, backend)
    counts = ["3 live copies: 11\u202f281", "2 live copies: 4\u202f096", "1 live copy: 1\u202f000", "no live copy: 7"]
    await expect(page.locator(".live-copies li")).to_have_text(counts)
    left = "n1 and n2 still fetch 1\u202f234 slots from the other owners, for about 12 s."
    await expect(page.locator(".healing")).to_have_text(f"50 %: {left}")
    await expect(page.locator(".key-figures dd").nth(1)).to_have_text("0 while 7 of the slots have no live copy")
    await expect(page.locator(".live-copies li")).to_have_class(["calm", "watch", "watch", "gone"])
    await expect(page.locator(".banner")).to_have_attribute("data-code", "rebalancing")
    assert await page.locator(".ring .fetching").count() == 2
    assert seen.complaints == []


async def test_what_is_normal_or_over_is_no_cause(new_page):
    full = {
        "recent": steps(requests=1000, hits=900, misses=100, evictions=100),
        "troubles": [trouble("XADD", recent=0, age_s=600.0)],
        "slow": [slow("old", age_s=200.0), slow("quick", is_large=False)],
    }
    two = with_infos(full, full, members=MEMBERS[:2], slots_by_copies=[0, 0, 16384, 0])
    backend = Backend(two)
    backend.pages["/debug/history"] = {"nodes": []}
    page, _ = await open_page(new_page, backend)
    await expect(page.locator(".troubles tbody tr")).to_have_text([re.compile(r"XADD\s+unknown command\s+0\s+18\s")])
    await expect(page.locator(".slowest tbody tr")).to_contain_text(["mostly on reading or writing"] * 2)
    await expect(page.locator(".status b")).to_have_text("Healthy")
    await expect(page.locator(".causes li")).to_have_text(["No refused, slow or huge request was seen."])


@pytest.mark.parametrize("command", ["MGET", "POST /batch"])
async def test_causes_are_merged_over_nodes_and_need_no_names_of_keys(new_page, command):
    evicting = {"recent": steps(evictions=100), "troubles": [trouble("XADD")], "slow": [slow(None)]}
    missing = {
        "recent": steps(requests=100, hits=10, misses=90),
        "miss_causes_recent": {"evicted": 900},
        "troubles": [trouble("XADD", age_s=0.5, client_name="worker")],
        "slow": [
            slow("k", command="INCR", is_large=False, took_s=2.0, wait_s=1.9),
            *(slow(key, command=command) for key in "mn"),
        ],
    }
    page, _ = await open_page(new_page, Backend(with_infos(evicting, missing, {})))
    await expect(page.locator(".causes li")).to_contain_text(
        [
            "XADD fails: unknown command. 8 times in the last minute, last from worker (10.0.0.7:5) at n2.",
            "A request is huge. GET read 1.0 MiB in 20 ms",
            "One of its keys is m.",
            "INCR of k was slow. It took 2.0 s at n2, and spent most of that waiting for its turn.",
        ]
    )
    await expect(page.locator(".banner.watch[data-code=thrashing]")).to_contain_text(
        "About 90% of all reads miss a recently evicted key"
    )
    assert (await page.title()).startswith("! ")


@pytest.mark.parametrize("width", [390, 1280])
async def test_the_text_of_clients_stays_text(new_page, width):
    bad = '<img src=x onerror="alert(1)">\u202e\x1b[2J\n\u2066\u200b' + "\u05d0" * 200
    key = quote(f"é%:{bad}"[:60], safe="") + "%FF"
    own = {
        "troubles": [trouble(bad, detail=bad, client_name=bad)],
        "slow": [slow(key, command=bad, client_name=bad, database=3)],
        "hot_keys": {key: 0.5},
    }
    backend = Backend(with_infos(own, {}, {}))
    explain = f"/cluster/explain/{key}"
    backend.pages[f"/debug/ring?key={key}"] = {"key": key, "slot": 5, "owners": ["n1", "n2"], "explain": explain}
    replicas = [
        {"node": "n1", "state": "value", "version": "01", "type": "string", "size_bytes": 1},
        {"node": "n2", "state": "value", "version": "02", "type": "zset", "size_bytes": 5 << 20},
    ]
    backend.pages[f"{explain}?database=3"] = {"replicas": replicas}
    page, seen = await open_page(new_page, backend, width)
    await page.locator(".slowest").get_by_role("button").click()
    await expect(page.locator(".key .answer")).to_contain_text("%FF in db 3 is a sorted set of 5.0 MiB.")
    for part in (".causes", ".troubles", ".slowest"):
        await expect(page.locator(part)).to_contain_text(r'alert(1)">\u{202e}\u{1b}[2J\u{a}\u{2066}\u{200b}')
    for part in (".causes", ".hot-keys", ".slowest", ".key"):
        await expect(page.locator(part)).to_contain_text('é%25:<img src=x onerror="alert(1)">%E2%80%AE%1B[2J%0A')
    assert not re.search("[\u202e\x1b\u2066\u200b]", await page.content())
    assert await page.locator("img, script").count() == 2, "the page's own icon and script"
    assert await page.evaluate("document.documentElement.scrollWidth <= innerWidth")
    assert seen.complaints == []


async def test_a_refusal_and_a_flush_are_called_what_they_are(new_page):
    refused = [
        trouble("LPOP", summary="not supported", detail="ZephyrCache keeps job queues out", recent=9),
        trouble("SET", reason="too-large", summary="value above --value-max"),
    ]
    flush = {"at_unix_ms": time.time_ns() // 1_000_000, "member": ""}
    flush["detail"] = "number 2 by n1: the token app flushed database 3 (settled)"
    events = ({**flush, "kind": "ring-proposed", "source": "etcd"}, {**flush, "kind": "ring-record", "source": "ring"})
    page, _ = await open_page(new_page, Backend(with_infos({"troubles": refused}, {}, {}), events))
    await expect(page.locator(".causes li")).to_contain_text(
        [
            re.compile(r"LPOP is not supported\.[\s\S]*keeps job queues out"),
            "A value above --value-max was refused (SET).",
        ]
    )
    await expect(page.locator(".timeline tbody tr")).to_contain_text(["keys flushed", "flush proposed"])
    await expect(page.locator(".ring-change-name")).to_have_text("keys flushed")


async def test_no_member_is_red_and_each_mark_of_the_timeline_is_explained(new_page):
    members = (*(member(f"n{number}") for number in range(1, 25)), dead("n25"))
    events = tuple(
        {"at_unix_ms": time.time_ns() // 1_000_000, "kind": kind, "member": "n25", "source": source, "detail": ""}
        for kind, source in (("member-dead", "gossip"), ("ring-proposed", "etcd"), ("registration-gone", "etcd"))
    )
    document = cluster(answer(views("n1", *members)), silence("n25", "connection refused"))
    page, _ = await open_page(new_page, Backend(document, events))
    await expect(page.locator(".timeline .legend li")).to_contain_text(
        [
            "D declared dead",
            "P new ring proposed",
            "G registration gone",
            "change of the ring",
            "gossip or etcd is unavailable",
        ]
    )
    swatches = page.locator(".matrix thead .swatch")
    colours = await swatches.evaluate_all("all => all.map((it) => getComputedStyle(it).backgroundColor)")
    *living, _ = (colorsys.rgb_to_hsv(*map(int, re.findall(r"\d+", colour)))[0] for colour in colours)
    red = 355 / 360
    assert len(living) == 24
    shapes = await swatches.evaluate_all("all => all.map((it) => getComputedStyle(it).clipPath)")
    assert [shape != "none" for shape in shapes] == [False] * 24 + [True], "the dead one has a cross"
    assert min(min(abs(hue - red), 1 - abs(hue - red)) for hue in living) > 1 / 8


async def test_a_subscription_to_keyspace_events_is_not_said_to_fail(new_page):
    waiting = {"troubles": [trouble("PSUBSCRIBE", reason="no-keyspace-events")]}
    page, _ = await open_page(new_page, Backend(with_infos(waiting, {}, {})))
    await expect(page.locator(".causes li")).to_contain_text("PSUBSCRIBE waits for keyspace events, which are never")


async def test_memory_is_advised_while_recent_misses_are_of_evicted_keys(new_page):
    counts = {"evicted": 30, "expired": 70}
    backend = Backend(with_infos({}, {}, {}, misses=misses_summary([complete({"miss_causes_recent": counts}, Info)])))
    page, _ = await open_page(new_page, backend)
    await expect(page.locator(".causes li")).to_contain_text(
        ["Some reads miss evicted keys. 30 % of the last minute's"]
    )
    await expect(page.locator(".status b")).to_have_text("Healthy")
    backend.pages["/debug/cluster"]["misses"] = misses_summary([complete({"miss_causes": counts}, Info)])
    await expect(page.locator(".causes")).not_to_contain_text("More memory")


async def test_a_cluster_is_not_called_well_while_health_names_a_problem(new_page):
    page, _ = await open_page(new_page, Backend(with_infos({}, {"ready": False}, {"ready": False})))
    await expect(page.locator(".banner.watch h2")).to_have_text("n2 and n3 are not ready")
    assert "Healthy" not in await page.locator(".banner").inner_text()


async def test_one_slow_request_is_listed_and_changes_no_colour(new_page):
    page, _ = await open_page(new_page, Backend(with_infos({"slow": [slow("k", is_large=False, took_s=2.0)]}, {}, {})))
    await expect(page.locator(".causes li")).to_contain_text(["GET of k was slow"])
    await expect(page.locator(".status b")).to_have_text("Healthy")


@pytest.mark.parametrize("others", [(), (dead("n2", in_ring=False, verdict="agree", etcd={"state": "absent"}),)])
async def test_a_ring_with_too_few_owners_is_a_warning(new_page, others):
    members = member("n1"), *others
    few = {"notices": ["too few"], "notice_codes": [{"code": "too-few-nodes", "text": "too few"}]}
    backend = Backend(with_infos(few, members=members, slots_by_copies=[0, 16384, 0, 0]))
    page, _ = await open_page(new_page, backend)
    await expect(page.locator(".status b")).to_have_text("Warning")


async def test_the_first_notice_of_health_leads_to_all(new_page):
    exposed = {"security": {"exposures": ["no token"]}}
    noticed = {"notices": ["<b>x</b>"], "copies_left_out": 1, "state_file": {"notices": ["full"]}}
    page, _ = await open_page(new_page, Backend(with_infos(exposed, noticed, exposed)))
    await expect(page.locator(".banner.calm .finding")).to_have_count(2)
    await page.get_by_role("link", name="1 more").click()
    await expect(page.locator("#health")).to_be_in_viewport()
    await expect(page.locator("#health details > ul > li")).to_contain_text(
        ["n2: full", "no memory", "<b>x</b>", "Security no token (n1 and n3)"]
    )


async def test_a_narrow_page_cuts_off_no_cell(new_page):
    tracking = {"clients": 3, "keys": 12000, "prefixes": 2, "streams": 5, "lag_s": 0.02, "unfollowed": ["n3"]}
    tracking["invalidations"] = {"change": 123456, "age": 0, "table-full": 7}
    own = {"slow": [slow("report%3A2026%3Aof-a-long-name")], "troubles": [trouble("XADD")], "tracking": tracking}
    page, seen = await open_page(new_page, Backend(with_infos(own, {}, {})), 390)
    for part in (".slowest", ".troubles", ".near-caches"):
        await expect(page.locator(f"{part} tbody tr")).to_have_count(1)
        assert await cut_off_cells(page, part) == []
    await expect(page.locator(".near-caches tbody tr > *")).to_have_text(
        ["n1", "3", "12\u202f000", "2", "5", "20 ms", "change 123\u202f456, table-full 7"]
    )
    await expect(page.locator(".near-caches .reason")).to_contain_text("n1 does not hear n3")
    assert seen.complaints == []


async def test_the_names_of_ring_changes_are_not_printed_over_each_other(new_page):
    now_unix_ms = time.time_ns() // 1_000_000
    events = tuple(
        {"at_unix_ms": now_unix_ms - ago_ms, "kind": "ring-changed", "member": "", "source": "ring", "detail": owners}
        for ago_ms, owners in ((500_000, "owners: n1, n2"), (220_000, "owners: n1"), (0, "owners: n1, n2, n3"))
    )
    page, _ = await open_page(new_page, Backend(with_infos({}, {}, {}), events), 390)
    await page.get_by_role("button", name="10 min").click()
    await expect(page.locator(".ring-change")).to_have_count(3)
    edges = await page.locator(".ring-change-name").evaluate_all(
        "all => all.map((it) => it.getBoundingClientRect()).map(({left, right}) => [left, right])"
    )
    assert len(edges) > 1
    assert all(one[1] <= other[0] for one, other in itertools.pairwise(edges)), edges
