"""The key box of `/debug` and its link, in a real browser without a node."""

import re
from typing import Any

import pytest

from tests.support.api.page_documents import ORIGIN, Backend, answer, cluster, expect, info, member, views

pytestmark = [pytest.mark.browser, pytest.mark.timeout(120)]

IDS = ("n1", "n2", "n3")
VALUE = {"state": "value", "version": "02", "type": "hash", "size_bytes": 2048}
DELETION = {"state": "tombstone", "version": "03"}
DELETED = {"cause": "deleted", "unix_ms": 1, "node": "n2"}


def three_nodes() -> Backend:
    """Return a cluster with 1,200 keys in database 0 and one in database 3."""
    counts = [{"0": 1200, "3": 1}] * 3
    members = [member(node_id) for node_id in IDS]
    infos = [info(node_id, items_by_database=own) for node_id, own in zip(IDS, counts, strict=True)]
    return Backend(cluster(*(answer(views(own["id"], *members), own) for own in infos)))


def explain(backend: Backend, key: str, query: str, *states: dict[str, Any], miss: object = None) -> None:
    path = f"/cluster/explain/{key}"
    backend.pages[f"/debug/ring?key={key}"] = {"key": key, "slot": 5, "owners": IDS, "explain": path}
    replicas = [{"node": node_id, **state} for node_id, state in zip(IDS, states, strict=False)]
    backend.pages[path + query] = {"replicas": replicas, "miss": miss}


async def test_a_link_opens_a_key_of_any_bytes_whose_answer_comes_before_its_versions(new_page):
    backend, key = three_nodes(), "a%26b%3D%23%25%FF%3Ci%3E"
    explain(backend, key, "?database=3", VALUE)
    explain(backend, key, "", VALUE, DELETION, miss=DELETED)
    explain(backend, "x%26y%3D%2F%3F%25", "", VALUE, DELETION)
    page, seen = await new_page()
    await page.route("**/*", backend.serve)
    await page.goto(f"{ORIGIN}/debug#key={key}&database=3")
    outcome = page.locator(".key .outcome")
    await expect(outcome).to_have_text("a&b=#%25%FF<i> in db 3 is a hash of 2.0 KiB.")
    await expect(page.locator(".key option")).to_contain_text(["db 0: ~1\u202f200 keys", "db 3: ~1 key"])

    await page.get_by_role("button", name="Pause").click()
    await page.get_by_label("Redis database").select_option("0")
    await page.press("#key", "Enter")
    in_order = r"has no value\.\s+It has a value in db 3\.\s+A read misses: it was deleted .*\s+Slot 5[\s\S]*02"
    await expect(page.locator(".key .answer")).to_contain_text(re.compile(in_order))
    link = page.get_by_role("link", name="Link", exact=True)
    assert page.url == await link.get_attribute("href") == f"{ORIGIN}/debug#key={key}"
    await page.go_back()
    await expect(outcome).to_contain_text("in db 3 is a hash")
    await expect(page.get_by_label("Redis database")).to_have_value("3")

    await page.goto(f"{ORIGIN}/debug#key=x&y=/?%")
    await expect(outcome).to_contain_text("x&y=/?% in db 0 cannot be read: too few of its owners")
    assert await page.locator(".key i").count() == 0
    assert seen.complaints == []
