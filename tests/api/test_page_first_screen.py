"""The first screen of `/debug`: its layout, names and colours, in a real browser without a node."""

import asyncio
import colorsys
import re
import time
from typing import Any

import pytest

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
    report,
    silence,
    views,
)
from tests.support.processes.debug_browser import LAPTOP, take_pictures
from tests.support.simulation.cluster import start_cluster
from zephyr.chaos.sim.world.admin import debug_cluster
from zephyr.chaos.sim.world.machines import MachineSimulation

pytestmark = [pytest.mark.browser, pytest.mark.timeout(120)]

LOST_UNIX_MS = 1_800_000_000_000


def id_of(number: int) -> str:
    return f"{number * 0x9E3779B97F4B % 16**12:012x}"


def composed(
    count: int, *reports: dict[str, Any], apart: int = 0, name: str = "deploy-node-", **own: Any
) -> dict[str, Any]:
    """Return a cluster of containers, the last of which are behind a partition."""
    reached = count - apart
    rows = [
        (member if n <= reached else dead)(id_of(n), name=f"{name}{n}", in_ring=n <= reached)
        for n in range(1, count + 1)
    ]
    signs = [{"id": row["id"], "outlived_verdict": True} for row in rows[reached:]]
    seen = {"data_loss": {"assessed": True, "reports": [*reports]}, "observations": {"peers": signs}}
    return cluster(
        *(answer(views(row["id"], *rows, **seen), info(row["id"], **own)) for row in rows[:reached]),
        *(silence(row["id"], "no response") for row in rows[reached:]),
    )


async def hue_of(element: Any) -> float:
    colour = await element.evaluate("(it) => getComputedStyle(it).color")
    return colorsys.rgb_to_hsv(*map(int, re.findall(r"\d+", colour)))[0]


@pytest.mark.parametrize("count", [10, 64])
async def test_a_laptop_shows_the_fault_an_earlier_loss_and_ten_nodes_with_disagreements_first(new_page, count):
    backend = Backend(composed(count, report(LOST_UNIX_MS), apart=2))
    page, seen = await open_page(new_page, backend, LAPTOP[0], height=LAPTOP[1])
    await take_pictures(page, f"partition-of-{count}")
    await expect(page.locator(".banner.watch h2")).to_contain_text("Network partition")
    await expect(page.locator(".banner .next-step")).to_contain_text("docs/runbook.md#zephyrpartition")
    await expect(page.locator(".banner .past")).to_contain_text("Data was lost")
    rows = page.locator(".nodes tbody tr")
    order = [count - 1, count, *range(1, count - 1)]
    await expect(rows.locator("th")).to_have_text([f"deploy-node-{number}" for number in order])
    await expect(rows.first.locator("td")).to_contain_text(["dead", "≠", "out", "running, unreachable"])
    await expect(rows.nth(9)).to_be_in_viewport(ratio=0.99)
    assert id_of(1) not in await page.locator("main").inner_text()
    await expect(page.locator(".matrix .upright")).to_have_count(0)
    for width in (LAPTOP[0], 1120, 700, 390):
        await page.set_viewport_size({"width": width, "height": 844})
        assert await cut_off_cells(page, ".nodes") == [], width
        await expect(rows.first).to_be_in_viewport(ratio=0.99)
    assert seen.complaints == []


async def test_each_row_has_its_load_and_a_slow_or_busy_node_is_marked(new_page):
    gathered = composed(10, bytes=123 << 20)
    for number, node in enumerate(gathered["nodes"], 1):
        requests, bound = {2: (200, "0.25"), 3: (24_690, "0.001")}.get(number, (200, "0.001"))
        node["info"]["recent"] = [{"seconds": 2, "requests": requests, "durations": {bound: requests}}]
    backend = Backend(gathered)
    page, seen = await open_page(new_page, backend, LAPTOP[0], height=LAPTOP[1])
    await take_pictures(page, "uneven")
    rows = page.locator(".nodes tbody tr")
    await expect(rows.first.locator(".load")).to_have_text(["48 % of 256 MiB", "100/s", "1 ms"])
    await expect(page.locator(".nodes .outlier")).to_have_text(["250 ms", "12\u202f345/s"])
    await expect(rows.locator(".note")).to_contain_text(["(this node)", "slow", "busy"])
    await expect(rows.nth(9)).to_be_in_viewport(ratio=0.99)
    for width in (1250, 910, 390):
        await page.set_viewport_size({"width": width, "height": 844})
        assert await cut_off_cells(page, ".nodes") == [], width

    for row in backend.pages["/debug/cluster"]["overview"]["members"]:
        row["load"] = None
    await expect(rows.first.locator(".load")).to_have_text(["\u2013"] * 3)
    await expect(rows.first.locator(".load").first).to_be_hidden()  # A narrow screen has no room for dashes.
    assert seen.complaints == []


async def test_a_memory_bar_shows_the_share_of_the_nodes_own_limit(new_page):
    gathered = composed(3, bytes=64 << 20)
    gathered["nodes"][1]["info"] |= {"bytes": 1000}
    gathered["nodes"][2]["info"] |= {"bytes": 2 << 20, "bytes_max": 2 << 20}
    page, _ = await open_page(new_page, Backend(gathered))
    await expect(page.locator(".nodes .used")).to_have_count(3)
    cells = await page.locator(".nodes td.memory").evaluate_all(
        "all => all.map((it) => [it.querySelector('.used').innerText, it.querySelector('rect').width.baseVal.value])"
    )
    assert sorted(cells) == [["100 %", 1], ["25 %", 0.25], ["<1 %", pytest.approx(0.03)]]


@pytest.mark.parametrize(
    ("values", "text"),
    [({}, "Data was lost"), ({"lost_share": 0}, "Data may have been lost"), ({"started_empty": True}, "Started empty")],
)
async def test_a_past_loss_is_a_dated_line_that_stands_out_and_leaves_the_headline_green(new_page, values, text):
    backend = Backend(composed(3, report(LOST_UNIX_MS, **values)))
    page, _ = await open_page(new_page, backend, timezone_id="UTC")
    await expect(page.locator(".banner.calm .past")).to_contain_text(f"Jan 15, 08:00 UTC {text}")
    await expect(page.locator(":is(.banner, .finding):is(.alarm, .watch)")).to_have_count(0)
    await expect(page.locator(".banner .loss")).to_have_count(int("lost" in text))
    assert ("<i>slots</i> are gone" in await page.locator("#health").inner_text()) == ("lost" in text)


async def test_nodes_that_are_down_are_not_the_colour_of_links_and_no_fault_is_behind_a_link(new_page):
    simulated = start_cluster(5, kind=MachineSimulation)
    for node in ("n4", "n5"):
        simulated.crash(node)
        simulated.wait(20)
    backend = Backend(await asyncio.to_thread(debug_cluster, simulated, "n1"))  # It runs a loop of its own.
    page, seen = await open_page(new_page, backend)
    await expect(page.locator(".banner.down h2")).to_have_text("Healed, but 2 of 5 nodes are down")
    await expect(page.locator(".nodes tr.down .name")).to_have_text(["n4", "n5"])
    status, link = [await hue_of(page.locator(part)) for part in (".status", ".banner .runbook summary")]
    assert abs(status - link) > 1 / 8
    await page.locator(".banner .runbook summary").click()
    await expect(page.locator(".banner .runbook p").last).to_be_visible()
    await expect(page.locator(".banner .runbook p").last).to_contain_text("If you want the smaller cluster")
    await expect(page.locator(".banner .runbook pre")).to_have_text("zephyr members")

    document = backend.pages["/debug/cluster"]
    [death] = document["findings"]
    document["findings"] = [death | {"summary": f"fault {number}", "past": number > 3} for number in range(7)]
    await expect(page.locator(".banner .finding .summary")).to_have_text([f"fault {number}" for number in range(7)])
    assert seen.complaints == []


async def test_a_phone_shows_the_evidence_of_a_finding_that_blames_no_node(new_page):
    backend = Backend(composed(3, apart=1))
    page, _ = await open_page(new_page, backend, 390)
    await expect(page.locator(".banner .next-step")).to_be_visible()
    await expect(page.locator(".banner .evidence li")).to_have_count(0)
    link = page.locator(".banner").get_by_role("link", name="Show the evidence")
    await link.click()
    await expect(page.locator("#health .evidence li").first).to_be_in_viewport()
    backend.pages["/debug/cluster"]["findings"][0]["nodes"] = []
    await expect(page.locator(".banner .evidence li")).to_be_visible()
    await expect(link).to_have_count(0)


@pytest.mark.parametrize(("width", "at_the_top"), [(LAPTOP[0], 2), (390, 0)])
async def test_health_has_only_what_the_headline_leaves_out(new_page, width, at_the_top):
    backend = Backend(composed(3, apart=1))
    document, evidence = backend.pages["/debug/cluster"], ["First.", "Second.", "Third."]
    lead = document["findings"][0] | {"evidence": evidence}
    document["findings"] = [lead, lead | {"summary": "Another fault", "next_step": "", "impact": "", "evidence": []}]
    page, seen = await open_page(new_page, backend, width)
    await expect(page.locator(".banner .evidence li")).to_have_text(evidence[:at_the_top])
    await expect(page.locator("#health .evidence li")).to_have_text(evidence[at_the_top:])
    await expect(page.locator("#health .summary")).to_have_text(["Another fault"])
    await expect(page.locator("#health :is(.next-step, .impact)")).to_have_count(0)

    document["findings"] = [lead | {"evidence": []}]
    await expect(page.locator("#health")).to_contain_text("Nothing besides the headline.")
    backend.is_away = True  # The headline now says that the page is outdated.
    await expect(page.locator("#health .summary")).to_have_text([lead["summary"]])
    assert seen.complaints_but("ERR_FAILED") == []


async def test_flags_are_set_as_code(new_page):
    backend = Backend(composed(3, apart=1, security={"exposures": ["there is no --tokens"]}))
    step = "Give n-3 and a--b the same --gossip-keyring, (--etcd-ca/--tls-key) or <i>--id</i>; `zephyr stop --hold`."
    backend.pages["/debug/cluster"]["findings"][0]["next_step"] = step
    backend.pages["/debug/cluster"]["nodes"][-1]["reason"] = "it has another --cluster"
    page, _ = await open_page(new_page, backend)
    await expect(page.locator("#matrix .reason code")).to_have_text(["--cluster"])
    shown = page.locator(".banner .next-step dd > p").first
    await expect(shown).to_have_text(step.replace("`", ""))
    flags = ["--gossip-keyring", "--etcd-ca", "--tls-key", "--id", "zephyr stop --hold"]
    await expect(shown.locator("code")).to_have_text(flags)
    await expect(page.locator("#health .remark code")).to_have_text(["--tokens"])


async def test_a_phone_has_a_card_for_each_node_in_which_each_figure_has_its_name(new_page):
    page, _ = await open_page(new_page, Backend(composed(3, apart=1)), 390, height=844)
    await take_pictures(page, "cards")
    cards = page.locator(".nodes tbody tr")
    await expect(cards.first.locator("td")).to_contain_text(["dead", "≠"])
    await expect(cards.first).to_be_in_viewport(ratio=0.99)
    await expect(page.locator(".agreement")).to_be_in_viewport(ratio=0.99)
    names = await cards.last.locator("td:not(.note)").evaluate_all(
        "all => all.map((it) => getComputedStyle(it, '::before').content.match(/\\w+/)[0])"
    )
    assert names == ["gossip", "etcd", "ring", "memory", "requests", "p99"]
    assert (await page.locator(".nodes thead").bounding_box())["height"] <= 1, "only screen readers get the headings"
    first, second = [await cards.nth(number).bounding_box() for number in range(2)]
    assert first["y"] + first["height"] < second["y"]


async def test_a_name_stays_text(new_page):
    page, seen = await open_page(new_page, Backend(composed(3, apart=1, name="<img src=x>" * 5)), 390)
    for part in ("header", ".banner", ".nodes", ".matrix", ".shares"):
        await expect(page.locator(part)).to_contain_text("<img src=x>")
    assert await page.locator("img").count() == 1, "the page's own icon"
    assert await page.evaluate("document.documentElement.scrollWidth <= innerWidth")
    assert seen.complaints == []


async def test_without_a_current_diagnosis_the_page_is_never_green(new_page):
    backend = Backend(composed(3))
    page, seen = await open_page(new_page, backend)
    current = backend.pages.pop("/debug/cluster")
    await expect(page.locator(".outdated .banner.lost")).to_contain_text("has not responded")

    backend.pages["/debug/cluster"] = current
    await expect(page.locator(".banner.calm")).to_be_visible()
    assert seen.complaints_but("404") == []


async def test_the_timeline_opens_on_the_last_incident(new_page):
    began = time.time_ns() // 1_000_000 - 2_000_000
    incident = {"kind": "exit", "members": [id_of(3)], "began_unix_ms": began, "gossip_s": 0.3, "back_s": 50}
    events = tuple(
        {"at_unix_ms": began + after_ms, "kind": kind, "member": id_of(3), "source": "gossip", "detail": ""}
        for after_ms, kind in ((300, "member-dead"), (50_000, "member-alive"), (1_900_000, "member-suspected"))
    )
    backend = Backend(composed(3, incident=incident), events)
    page, _ = await open_page(new_page, backend)
    await expect(page.locator(".event text")).to_have_text(["D #3", "A #3"])
    await expect(page.locator(".tick-name").first).to_have_text(re.compile(r"^\d\d:\d\d:\d\d$"))
    await page.get_by_role("button", name="10 min").click()
    await expect(page.locator(".event text")).to_have_text(["S #3"])
    await expect(page.locator(".story")).to_contain_text("deploy-node-3 died")
    backend.is_away = True
    await expect(page.locator(".story")).to_have_count(0)


async def test_a_stall_of_the_browser_is_not_blamed_on_the_node(new_page):
    page, _ = await open_page(new_page, Backend(composed(3)))
    held = asyncio.Queue()
    await page.route("**/debug/ring?key=*", held.put)
    await page.evaluate("""async () => {
        const link = new (await import("/debug/page/link.js")).Link(() => {});
        window.ask = () => link.get("/debug/ring?key=k").catch((error) => error.name);
        window.asked = ask();
        for (const end = performance.now() + 4500; performance.now() < end; );
    }""")
    await (await held.get()).fulfill(json="answered")
    assert await page.evaluate("asked") == "answered"
    assert await page.evaluate("ask()") == "TimeoutError"
