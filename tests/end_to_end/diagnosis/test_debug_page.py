"""`/debug` in a real browser, on real clusters: the view of a person while nodes and etcd are killed.

Run by `.ci/browser`, never beside tests that create containers or networks: when an address of the machine changes,
Chromium aborts what it is loading (ERR_NETWORK_CHANGED), and the page does not start.
"""

import asyncio
import os
import re
import signal
import time
from typing import Any

import pytest

from tests.support.clients.client_secrets import SECRETS, ClientSecrets
from tests.support.processes.debug_browser import (
    DEADLINE_S,
    PICTURES_AFTER_S,
    PICTURES_FOLDER,
    expect,
    show,
    take_pictures,
)
from tests.support.waiting import promised

pytestmark = [pytest.mark.browser, pytest.mark.timeout(180)]

NAMED_MAX_S = 1.5
"""From the end of a process until the page names it: the promise."""
SLOW_REMOVAL = ("--evict-after", "15", "--lease-ttl", "25")
"""A browser on a busy machine needs more than the default 5 s to look at a member that is dead and still an owner."""
TAB_STOPS_MAX = 90
"""More than there are."""


def verdict(page: Any) -> Any:
    return page.locator(".banner")


def cell(page: Any, observer: str, subject: int) -> Any:
    """A cell of the matrix; subjects are counted from 1."""
    row = page.locator(".matrix tbody tr").filter(has=page.locator("th", has_text=re.compile(rf"^{observer}\b")))
    return row.locator("td").nth(subject - 1)


async def happened(page: Any) -> list[str]:
    """Return the texts of the list of events, the oldest first, without times and details."""
    rows = await page.locator(".events tbody tr td:nth-child(3)").all_inner_texts()
    return [text.replace(" why?", "").split("\n")[0] for text in reversed(rows)]


def is_of(node, seen) -> bool:
    """Whether nothing but this node was asked."""
    return bool(seen.urls) and all(url.startswith(f"http://{node.http}/") for url in seen.urls)


async def focused(page: Any) -> str:
    """Describe the element that has the focus."""
    return await page.evaluate(
        "() => { const it = document.activeElement;"
        " return `${it.tagName.toLowerCase()} ${it.getAttribute('aria-label') ?? it.id ?? ''} ${it.innerText ?? ''}` }"
    )


async def has_visible_focus(page: Any) -> bool:
    """A mark of the timeline has a thicker edge, everything else an outline."""
    return await page.evaluate(
        "() => { const it = document.activeElement;"
        " return it.matches('g') ? getComputedStyle(it.querySelector('rect')).strokeWidth === '3px'"
        " : getComputedStyle(it).outlineStyle !== 'none' }"
    )


async def test_a_killed_node_is_named_known_to_all_removed_and_then_all_agree(
    start_cluster, new_page, figure, under_load
):
    cluster = await start_cluster(5, *(("--cluster", "demo") if PICTURES_FOLDER else SLOW_REMOVAL))
    survivors = [node for node in cluster.nodes if node.id != "n4"]
    await under_load(cluster, survivors, lambda: see_it_die(cluster, new_page, figure))


async def see_it_die(cluster, new_page, figure) -> None:
    page, seen = await show(new_page, cluster.nodes[0])
    small, seen_small = await show(new_page, cluster.nodes[1], width=390, height=844, is_dark=True)
    await expect(verdict(page)).to_contain_text("5 nodes are serving")
    await expect(page.locator(".facts")).to_contain_text("5 of 5")
    for subject in range(1, 6):
        for observer in ("n1", "n2", "n3", "n4", "n5"):
            await expect(cell(page, observer, subject)).to_have_text(re.compile("alive"))
        await expect(cell(page, "etcd", subject)).to_have_text(re.compile("registered"))

    if PICTURES_FOLDER:
        await asyncio.sleep(PICTURES_AFTER_S)
    began_s = time.monotonic()
    cluster.nodes[3].kill()
    await verdict(page).get_by_role("heading", name="n4").first.wait_for(timeout=DEADLINE_S * 1000)
    named_s = time.monotonic() - began_s
    figure("the banner names a killed node", named_s)
    assert named_s < promised(NAMED_MAX_S)
    await expect(verdict(page)).to_have_attribute("data-code", "node-exited")
    await expect(page.locator(".nodes tbody tr").first.locator("> *")).to_contain_text(
        ["n4", "dead", "registered", "owner"]
    )

    for observer in ("n1", "n2", "n3", "n5"):
        await expect(cell(page, observer, 4)).to_have_text(re.compile("dead"))
    figure("the matrix shows that all know", time.monotonic() - began_s)
    await expect(cell(page, "n4", 1)).to_contain_text("did not respond: gossip has declared it dead")
    await expect(cell(page, "etcd", 4)).to_have_text(re.compile("^R"))
    await expect(page.locator("#spoken")).to_contain_text("Warning: n4 crashed or was killed")
    await expect(page.locator(".facts")).to_contain_text("4 of 5 not n4")
    await expect(page.locator(".live-copies")).to_contain_text(re.compile(r"2 live copies: (9|10)\u202f\d{3}"))
    assert (await page.title()).startswith("! ")

    await expect(verdict(page)).to_contain_text("Healed, but 1 of 5 nodes is down")
    await expect(verdict(small)).to_contain_text("Healed, but 1 of 5 nodes is down")
    await expect(cell(page, "etcd", 4)).to_have_text(re.compile("not registered"))
    await expect(cell(page, "ring", 4)).to_have_text(re.compile("not in the ring"))
    await expect(page.locator(".ring .shares tbody tr")).to_have_count(4)
    told = await happened(page)
    since = told[told.index("n4 declared dead") :]
    assert since.index("new ring record") < since.index("ring changed: \u2212n4"), told
    death = await page.locator(".event.opens .moment").bounding_box()
    change = await page.locator(".ring-change line").last.bounding_box()
    assert death["x"] < change["x"], "detection stands before removal"
    await expect(page.locator(".facts .ring-record dd")).to_contain_text("n4 removed")

    await page.locator(".event.opens").click()
    dialog = page.get_by_role("dialog", name="Death certificate of n4")
    await expect(dialog).to_contain_text("Its process exited.")
    await expect(dialog).to_contain_text("Its exit was seen by")
    await take_pictures(page, "debug-certificate")
    await dialog.get_by_role("button", name="Close").click()
    await expect(dialog).to_be_hidden()
    await walk(page)

    assert is_of(cluster.nodes[0], seen)
    assert is_of(cluster.nodes[1], seen_small)
    assert seen.complaints == seen_small.complaints == []


async def walk(page: Any) -> None:
    """Go through the page by keyboard alone: everything is reached, in the order in which it stands."""
    await page.locator("header button").focus()
    stops = [await focused(page)]
    for _ in range(TAB_STOPS_MAX):
        await page.keyboard.press("Tab")
        stops.append(await focused(page))
        if stops[-1].startswith("body"):
            break
        assert await has_visible_focus(page), f"the focus is seen on {stops[-1]}"
    wanted = (
        "button  Pause", "div", "button  Evidence", "input key", "button  Ask", "summary  Timeline", "button  30 s",
        "button  2 min", "g D n4: declared dead", "div Events", "input prefix", "a  views", "a  metrics",
    )  # fmt: skip
    found = [next((index for index, stop in enumerate(stops) if stop.startswith(item)), -1) for item in wanted]
    assert -1 not in found, f"{wanted[found.index(-1)]!r} is not among {stops}"
    assert found == sorted(found), stops

    await page.get_by_role("button", name=re.compile("^D n4: declared dead")).focus()
    await page.keyboard.press("Enter")
    dialog = page.get_by_role("dialog", name="Death certificate of n4")
    await expect(dialog).to_be_visible()
    await expect(dialog.get_by_role("button", name="Close")).to_be_focused()
    await page.keyboard.press("Escape")
    await expect(dialog).to_be_hidden()
    assert (await focused(page)).startswith("g D n4"), "the focus is back where it was"

    pause = page.locator("header button")
    await pause.focus()
    await page.keyboard.press("Space")
    await expect(pause).to_have_attribute("aria-pressed", "true")
    still = await page.locator("main").inner_text()
    await asyncio.sleep(2.5)
    assert await page.locator("main").inner_text() == still, "nothing moves while it is paused"
    await page.keyboard.press("Space")
    await expect(pause).to_have_attribute("aria-pressed", "false")


@pytest.mark.nightly
async def test_the_ring_stands_while_etcd_is_unavailable_and_when_it_comes_back_empty(start_cluster, new_page):
    cluster = await start_cluster(5)
    page, seen = await show(new_page, cluster.nodes[0])
    await cluster.etcd.kill()
    await expect(verdict(page)).to_contain_text("etcd is down or unreachable")
    await expect(verdict(page)).to_contain_text("connection refused")
    await expect(page.locator(".facts .witnesses dd")).to_have_text(
        re.compile("^gossip alone for .* the ring is frozen")
    )
    await expect(cell(page, "etcd", 1)).to_have_text(re.compile("etcd cannot be reached"))
    await expect(cell(page, "ring", 5)).to_have_text(re.compile("in the ring"))
    await page.fill("#key", "user:{42}:name")
    await page.press("#key", "Enter")
    owners = (await cluster.json(cluster.nodes[0], "/debug/ring?key=user%3A%7B42%7D%3Aname"))["owners"]
    await expect(page.locator(".key .owners li .id").first).to_have_text(owners[0])
    assert await page.locator(".key ol.owners li .id").all_inner_texts() == owners
    await cluster.etcd.start()
    await expect(page.locator(".banner.calm")).to_be_visible()
    await expect(page.locator(".facts .witnesses dd")).to_have_text(re.compile("^etcd and gossip"))

    await cluster.etcd.wipe()
    await cluster.etcd.start()
    await expect(page.locator(".facts .ring-record dd")).to_contain_text("etcd had lost this record")
    await expect(page.locator(".banner.calm")).to_be_visible()
    await expect(verdict(page)).to_contain_text("5 nodes are serving")
    assert not [what for what in await happened(page) if "\u2212" in what], "no member left the ring"
    assert is_of(cluster.nodes[0], seen)
    assert seen.complaints == []


@pytest.mark.nightly
async def test_a_page_outlives_the_node_that_serves_it(start_cluster, new_page):
    cluster = await start_cluster(3)
    first = cluster.nodes[0]
    page, seen = await show(new_page, first)
    before = await happened(page)
    first.kill()
    await expect(verdict(page)).to_contain_text("n1 has not responded for")
    await expect(page.locator("header")).to_contain_text("no response")
    await expect(page.locator(".matrix tbody tr")).to_have_count(5)
    cluster.start(first)
    await expect(page.locator(".banner.calm")).to_be_visible()
    await expect(page.locator("header")).to_contain_text("live")
    await expect(page.locator(".events tr", has_text="n1 registered itself")).to_have_count(2)
    assert (await happened(page))[: len(before)] == before, "the events of both lives are listed"
    assert is_of(first, seen)
    assert seen.complaints, "the browser itself reports refused connections"
    assert seen.complaints_but("net::ERR_") == []


@pytest.mark.nightly
async def test_a_node_that_does_not_answer_is_named_and_does_not_delay_the_page(start_cluster, new_page):
    cluster = await start_cluster(3)
    page, seen = await show(new_page, cluster.nodes[0])
    stopped = cluster.nodes[2]
    os.kill(stopped.process.pid, signal.SIGSTOP)
    try:
        await expect(verdict(page)).to_contain_text("n3 did not respond: no response within 1 s.")
        await expect(page.locator(".nodes tbody tr").first).to_contain_text(re.compile(r"n3\s+suspected"))
        await expect(cell(page, "n2", 1)).to_have_text(re.compile("alive"))
    finally:
        os.kill(stopped.process.pid, signal.SIGCONT)
    await expect(page.locator(".banner.calm")).to_be_visible()
    await expect(verdict(page)).to_contain_text("3 nodes are serving")
    assert is_of(cluster.nodes[0], seen)
    assert seen.complaints == []


async def test_a_browser_signs_in_with_a_token_and_monitor_sees_no_keys(start_cluster, new_page, tmp_path):
    files = ClientSecrets(tmp_path)
    flags = (*files.token_flags, *files.tls_flags, "--tls-mode", "optional", "--replicas", "2")
    cluster = await start_cluster(2, *flags, wait=False)
    files.equip(cluster, SECRETS["admin"])
    await cluster.wait_rings(["n1", "n2"], DEADLINE_S)
    await cluster.wait_ready()
    node = cluster.nodes[0]
    assert (await cluster.request(node, "PUT", "/kv/private", b""))[0] == 201
    assert (await cluster.request(node, "PUT", "/kv/private-report", bytes(300 * 1024)))[0] == 201

    login = {"username": "ann", "password": SECRETS["read"]}
    reader, seen = await new_page(ignore_https_errors=True, http_credentials=login)
    await reader.goto(f"https://{node.http}/")
    monitor, seen_monitor = await new_page(ignore_https_errors=True)
    await monitor.goto(f"https://ann:{SECRETS['monitor']}@{node.http}/debug")
    await expect(reader.locator(".slowest")).to_contain_text("private-report")
    await expect(monitor.locator(".slowest")).to_contain_text("300 KiB")

    async def is_shown_as_hot():
        """A key that is no longer read fades within seconds, so the reads go on until the page has looked."""
        await cluster.request(node, "POST", "/batch?r=1", b"[%b]" % b",".join([b'{"op":"get","key":"private"}'] * 900))
        return any("private" in text for text in await reader.locator(".hot-keys").all_text_contents())

    await cluster.until(is_shown_as_hot, DEADLINE_S, "the page names the hot key")
    for page, words in ((reader, "has nothing"), (monitor, "needs the role read")):
        await expect(page.locator("header")).to_contain_text("live")
        await expect(page.locator(".facts")).to_contain_text("2 of 2")
        await expect(page.locator("#health")).to_contain_text("plaintext is still accepted from clients")
        await page.locator("#key").fill("other")
        await page.locator("#key").press("Enter")
        await expect(page.locator(".key .answer")).to_contain_text(words)
        await expect(page.locator(".key .owners li")).to_have_count(2)
    assert (await cluster.request(node, "PUT", "/kv/other?database=2", b""))[0] == 201
    await reader.get_by_label("Redis database").select_option("2")
    await reader.locator("#key").press("Enter")
    await expect(reader.locator(".key .answer")).to_contain_text("other in db 2 is a string of 0 B")
    assert "private" not in await monitor.content()
    link = await monitor.get_by_role("link", name="Link", exact=True).evaluate("it => it.href")
    assert link == f"https://{node.http}/debug#key=other", "without the token"
    assert seen.complaints + seen_monitor.complaints_but("403") == []

    files.write_tokens(("monitor", SECRETS["monitor"]))
    await expect(verdict(reader)).to_contain_text("Reload the page to sign in")
    await expect(monitor.locator(".banner.calm")).to_be_visible()
