"""`/debug` shows the present, or says that it cannot: in a real browser, on real clusters."""

import asyncio
import re
import signal

import pytest

from tests.support.api.page_documents import Backend, answer, cluster, cut_off_cells, info, member, open_page, views
from tests.support.processes.debug_browser import expect, show
from tests.support.processes.real_proxies import proxy
from zephyr.client import Client

pytestmark = [pytest.mark.browser, pytest.mark.timeout(180)]

KEYS = [b"50%off", b"caf%C3%A9", b"a%25b", b"line\nbreak", b"line%0Abreak", b"line%250Abreak", b"\xff%", "é".encode()]


async def look_up(page, text):
    await page.fill("#key", text)
    await page.press("#key", "Enter")
    return page.locator(".key .outcome")


@pytest.mark.parametrize(
    ("fault", "is_paused"), [(signal.SIGKILL, False), (signal.SIGSTOP, True)], ids=["kill", "freeze"]
)
async def test_each_section_says_that_its_node_is_gone_and_the_page_leads_to_another(
    start_cluster, new_page, fault, is_paused
):
    first, second, _ = (await start_cluster(3)).nodes
    page, _ = await show(new_page, first)
    if is_paused:
        await page.get_by_role("button", name="Pause").click()
    first.signal(fault)
    await expect(page.locator(".banner.lost")).to_contain_text("n1 has not responded")
    await expect(page.locator("header")).to_contain_text("no response")
    for section in await page.locator(".section:visible").all():
        await expect(section.locator("summary").first).to_contain_text("Out of date")
    await expect(page.locator("#health")).not_to_contain_text("No problems")
    filters = await page.locator(".panel").evaluate_all("(all) => all.map((it) => getComputedStyle(it).filter)")
    assert set(filters) == {"grayscale(1)"}
    link = page.locator(".banner").get_by_role("link", name="n2")
    await expect(link).to_have_attribute("href", f"http://{second.http}/debug")
    if is_paused:
        first.signal(signal.SIGCONT)
        await expect(page.locator(".out-of-date")).to_have_count(0)
        await expect(page.locator("header")).to_contain_text("paused")


@pytest.mark.nightly
async def test_after_its_node_has_restarted_the_chart_names_that_node_and_not_the_others(
    start_cluster, new_page, tmp_path
):
    cluster = await start_cluster(4, "--state-dir", str(tmp_path / "state"))
    page, _ = await show(new_page, cluster.nodes[0])
    await asyncio.sleep(4)  # Otherwise all nodes count as started together.
    cluster.nodes[0].kill()
    cluster.nodes[0].restart()
    await cluster.wait_formed()
    fresh, _ = await show(new_page, cluster.nodes[0], level="banner")
    for each in page, fresh:
        arrivals = each.locator(".traffic .pole title", has_text="came up")
        await expect(arrivals.last).to_have_text(re.compile(r"^\S+ n1 came up$"))
    await expect(arrivals).to_have_count(1)


async def test_each_listed_key_can_be_looked_up_by_its_shown_name(start_cluster, new_page):
    [node] = (await start_cluster(1, etcd=False)).nodes
    with Client(node.http) as client:
        client.set_many({key: b"x" * size for size, key in enumerate(KEYS, 1)})
    page, seen = await show(new_page, node, level="banner")
    await page.press("#prefix", "Enter")
    names = page.locator(".browser tbody th")
    await expect(names).to_have_count(len(KEYS))
    shown, sizes = [text.strip() for text in await names.all_inner_texts()], set()
    assert {"50%off", "caf%C3%A9", "a%25b", "é"} < set(shown)
    for name in shown:
        outcome = await look_up(page, name)
        await expect(outcome).to_contain_text(f"{name} in db 0 is a string")
        sizes.add((await outcome.inner_text()).rpartition("string")[2])
    assert (len(sizes), seen.complaints) == (len(KEYS), [])


@pytest.mark.parametrize("width", [360, 390, 1100, 1280, 1366])
async def test_the_key_field_is_wide_and_no_card_is_clipped(new_page, width):
    ids = [f"n{number}" for number in range(1, 10)]
    counts = {"0": 12_000_000, "15": 3_000_000}
    members = [member(node_id) for node_id in ids]
    nodes = [answer(views(node_id, *members), info(node_id, items_by_database=counts)) for node_id in ids]
    page, _ = await open_page(new_page, Backend(cluster(*nodes)), width)
    assert (await page.locator("#key").bounding_box())["width"] > 170
    assert await cut_off_cells(page, ".nodes") == []
    assert await page.locator(".nodes .scroll").evaluate("(it) => it.scrollHeight <= it.clientHeight + 1")


@pytest.mark.parametrize("path", ["/", "/debug", "/debug/"])
async def test_the_page_works_below_a_prefix_and_refuses_a_key_that_the_proxy_changes(
    lone_node, new_page, tmp_path, path
):
    with proxy("nginx that strips a prefix", lone_node, tmp_path) as url:
        page, seen = await new_page()
        await page.goto(url + path)
        await expect(page.locator("header")).to_contain_text("live")
        await expect(await look_up(page, "50%off/é")).to_contain_text("has no value")
        assert (seen.complaints, [other for other in seen.urls if not other.startswith(f"{url}/")]) == ([], [])
        await expect(page.locator("footer a").first).to_have_attribute("href", f"{url}/debug/views")
        await expect(await look_up(page, "a//b")).to_contain_text("a proxy has changed the key")


async def test_the_finding_of_a_hot_key_leads_to_that_key(new_page):
    step = {"seconds": 2.0, "cpu_s": 1.9, "requests": 9000}
    figures = info("n1", recent=[step], hot_key_ratio=0.9, hot_keys={"user%3A1 (database 3)": 0.9})
    backend = Backend(cluster(answer(views("n1", member("n1")), figures)))
    page, _ = await open_page(new_page, backend)
    await page.locator("a", has_text="/debug#key=").first.click()
    await expect(page.locator("#key")).to_have_value("user:1")
    await expect(page.get_by_label("Redis database").first).to_have_value("3")
