"""Atomic databases at the HTTP port: the diagnosis looks inside their groups, and the routes for keys refuse them."""

import json

import pytest

from tests.support.api.http_server import a_lonely_node, now, serving
from zephyr.api.admin import browser
from zephyr.client import Client
from zephyr.protocol.keys import in_database
from zephyr.protocol.limits import SAMPLE_KEYS_MAX
from zephyr.store.entry import UnpackedEntry
from zephyr.store.group import cell_of, group_entry


@pytest.fixture
async def served(monkeypatch):
    monkeypatch.setattr(browser, "SEARCH_S", 3600.0)
    monkeypatch.setattr(browser, "SAMPLING_S", 3600.0)
    async with serving(real_node=a_lonely_node()) as served:
        yield served


def put_group(served, name, entries):
    group = group_entry({key: cell_of(entry) for key, entry in entries.items()})
    served.node.put(in_database(16, name), group.value, extensions=group.extensions)


async def document(served, target):
    answer = await (await served.connect()).ask("GET", target)
    assert answer.status == 200, answer.body
    return json.loads(answer.body)


@pytest.mark.smoke
async def test_the_browser_lists_previews_and_sums_the_live_keys_of_a_group(served):
    live = {b"hits:{t}%d" % number: UnpackedEntry(b"12") for number in range(150)}
    put_group(served, b"{t}", live | {b"old:{t}": UnpackedEntry(b"1", b"", now().unix_ms - 1)})
    rows = (await document(served, "/debug/keys?database=16&prefix=hits"))["keys"]
    assert [(row["type"], row["size_bytes"]) for row in rows] == [("string", 2)] * 150
    [item] = (await document(served, f"/debug/value?database=16&key={rows[0]['key']}"))["items"]
    assert item["value"]["text"] == "12"
    for name in ("old:%7Bt%7D", "%7Bt%7D"):
        assert (await (await served.connect()).ask("GET", f"/debug/value?database=16&key={name}")).status == 404
    [row] = (await document(served, "/debug/prefixes?database=16"))["prefixes"]
    assert (row["prefix"], row["keys"]) == ("hits%3A", 150)


async def test_a_sample_counts_groups_with_more_prefixes_than_a_reply_holds(served):
    tags = [b"{%d}" % number for number in range(SAMPLE_KEYS_MAX * 2)]
    for tag in tags:
        put_group(served, tag, {b"%b%d:" % (tag, number): UnpackedEntry(b"1") for number in range(16)})
    assert (await document(served, "/debug/prefixes?database=16"))["keys"] == 16 * len(tags)


async def test_explain_names_the_group_of_a_key_and_its_expiry_inside_it(served):
    expired_unix_ms = now().unix_ms - 1
    put_group(served, b"{t}", {b"a{t}": UnpackedEntry(b"12"), b"b{t}": UnpackedEntry(b"1", b"", expired_unix_ms)})
    found = await document(served, "/cluster/explain/a%7Bt%7D?database=16")
    assert (found["miss"], found["group"]["name"], found["group"]["keys"]) == (None, "%7Bt%7D", 1)
    assert [(row["state"], row["type"], row["size_bytes"]) for row in found["replicas"]] == [("value", "string", 2)]
    miss = (await document(served, "/cluster/explain/b%7Bt%7D?database=16"))["miss"]
    assert (miss["cause"], miss["unix_ms"]) == ("expired", expired_unix_ms)
    assert "group" not in await document(served, "/cluster/explain/plain?database=31")


@pytest.mark.parametrize(
    "line", ["GET /kv/k?", "PUT /kv/k?", "DELETE /kv/?prefix=&", "POST /batch?", "GET /changes?prefix=&", "GET /scan?"]
)
async def test_the_routes_for_keys_refuse_and_name_redis_cli(served, line):
    method, target = line.split()
    answer = await (await served.connect()).ask(method, f"{target}database=31")
    assert (answer.status, b"redis-cli -n 31" in answer.body) == (400, True), answer.body


def test_the_client_refuses_and_names_redis_cli():
    with pytest.raises(ValueError, match="redis-cli -n 16"):
        Client("http://127.0.0.1:1", database=16)
