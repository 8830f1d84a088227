"""`zephyr copy` between real clusters, of today and of earlier releases."""

import contextlib
import json
import re
import sys

import pytest
import redis

from tests.support.cli.scripted_node import StandIn, refused, run
from tests.support.processes.upgrading import AtomicDatabases, DataSet, RedisData, old_program
from tests.support.processes.upgrading_collections import Collections, CompressedValues
from tests.support.waiting import NEVER_S, WAIT_MAX_S, until
from tools import releases
from zephyr.cli.copying import comparison
from zephyr.client import Client
from zephyr.client.operations import key_path


@pytest.fixture
def target(lone_node):
    with Client(lone_node.http, timeout=WAIT_MAX_S) as client:
        yield client


@pytest.fixture
def copy(lone_node, capfdbinary, monkeypatch):
    monkeypatch.setattr(sys.modules["zephyr.cli.copy"], "PROGRESS_LINE_S", NEVER_S)
    monkeypatch.setattr(comparison, "EXPIRY_SLACK_S", WAIT_MAX_S)
    return lambda source, *flags: run(capfdbinary, "copy", "--from", source, "--to", lone_node.http, *flags)


async def test_a_copy_preserves_metadata_keeps_existing_keys_and_reports_refused_ones(start_cluster, target, copy):
    [node] = (await start_cluster(1, "--value-max", "2MiB", etcd=False)).nodes
    headers = {"content-type": "text/x; a=é\udcff", "content-encoding": "br", "cache-control": "private, max-age=60"}
    with Client(node.http, timeout=WAIT_MAX_S) as source:
        source.request("PUT", "/kv/a:page", b"page", headers)
        source.set_many({"a:both": "old", "a:ttl": "", "other": "x", "large": bytes(2 << 20)}, ttl=1000)
    target.set("a:both", "new")
    summary = b"2 copied (4 bytes), 1 already there, 0 expired or deleted, 0 failed\n"
    result = copy(node.http, "--prefix", "a:")
    assert (result[1], "a different value for 1 key, which it keeps: a:both;" in refused(result, 1)) == (summary, True)
    assert "which it keeps: a:both" in refused(copy(node.http, "--prefix", "a:", "--keep"), 0)
    assert copy(node.http, "--prefix", "a:page")[::2] == (0, ""), "an equal value is no conflict"
    page = target.request("GET", "/kv/a:page").headers
    assert headers.items() <= page.items()
    assert "x-zephyr-ttl" not in page, "max-age is not a TTL"
    assert 1000 - WAIT_MAX_S < target.get_entry("a:ttl").ttl <= 1000
    assert target.get_many(["a:both", "other"]) == {"a:both": b"new"}
    result = copy(node.http, "--overwrite", "-o", "json")
    assert "could not copy large" in refused(result, 1)
    assert json.loads(result[1]) == {
        "copied": 4,
        "kept": 0,
        "gone": 0,
        "failed": 1,
        "skipped": 0,
        "bytes": 8,
        "kept_different": 0,
        "kept_unchecked": 0,
        "skipped_by_reason": {},
        "databases_left_out": [],
    }
    assert target.get("a:both") == b"old"
    assert b"--value-max of 1,048,576 bytes\n  large\n" in copy(node.http, "--dry-run")[1]
    assert copy(node.http, "--verify", "--prefix", "a:")[0] == 0
    target.set("a:page", "page", content_type="text/html")
    assert b"a:page\tanother content-type" in copy(node.http, "--verify", "--prefix", "a:")[1]


def fill(port):
    for database, command in ((0, "SET r:+ 0"), (1, "SET r:+ 1 EX 1000"), (15, "HSET r:+h f 1"), (0, "HSET h:a f 1")):
        with redis.Redis("127.0.0.1", port, database) as source:
            source.execute_command(*command.split())


def assert_filled(port):
    with contextlib.ExitStack() as stack:
        zero, one, last = (stack.enter_context(redis.Redis("127.0.0.1", port, number)) for number in (0, 1, 15))
        assert (zero.get("r:+"), one.get("r:+"), zero.ttl("r:+")) == (b"0", b"1", -1)
        assert zero.hgetall("h:a") == last.hgetall("r:+h") == {b"f": b"1"}
        assert 500 < one.ttl("r:+") <= 1000


async def test_hashes_and_databases_arrive_unless_the_target_has_no_redis_port(start_cluster, target, copy):
    [old], [new] = [(await start_cluster(1, etcd=False, redis=True)).nodes for _ in range(2)]
    fill(old.redis.partition(":")[2])
    assert copy(old.http, "--to", new.http)[0] == 0
    assert_filled(new.redis.partition(":")[2])
    result = copy(old.http, "--prefix", "r:+", "-o", "json")
    assert "skipped 1 key: hashes, sets and lists need a Redis port (the node has no --redis)" in refused(result, 1)
    assert (target.get("r:+"), target.request("GET", key_path("r:+") + "?database=1").body) == (b"0", b"1")
    assert b"missing\t15\tr:+h\ta hash" in copy(old.http, "--verify")[1]
    assert b"need a Redis port" in copy(old.http, "--dry-run")[1]
    assert "not a port of the cluster in --from" in refused(copy(f"http://{old.http},redis://{new.redis}"), 1)
    assert "the same cluster" in copy(f"redis://{old.redis}", "--to", old.http)[2]


@pytest.mark.nightly
async def test_release_0_1_is_a_source_and_a_target(start_cluster, lone_node, target, copy):
    [old] = (await start_cluster(1, etcd=False, program=old_program(1))).nodes
    target.set("0.1 a", "{}", ttl=1000, content_type="application/json")
    assert copy(lone_node.http, "--to", old.http, "--prefix", "0.1 ")[0] == 0
    for flag in ("--dry-run", "--verify"):
        assert copy(lone_node.http, "--to", old.http, "--prefix", "0.1 ", flag)[0] == 0
    target.delete("0.1 a")
    assert copy(old.http)[0] == 0
    entry = target.get_entry("0.1 a")
    assert (entry.value, entry.content_type, 500 < entry.ttl <= 1000) == (b"{}", "application/json", True)


@pytest.mark.nightly
async def test_release_0_2_gives_and_takes_everything_once_its_redis_port_is_named(start_cluster, copy):
    [old] = (await start_cluster(1, etcd=False, redis=True, program=old_program(2))).nodes
    [new] = (await start_cluster(1, etcd=False, redis=True)).nodes
    fill(old.redis.partition(":")[2])
    code, out, err = copy(old.http, "--to", new.http, "-o", "json")
    assert (code, json.loads(out)["skipped"], json.loads(out)["databases_left_out"]) == (1, 3, [1, 15])
    assert "add redis://HOST:PORT to --from" in err
    assert copy(f"http://{old.http},redis://{old.redis}", "--to", new.http)[0] == 0
    assert_filled(new.redis.partition(":")[2])
    assert copy(new.http, "--to", f"http://{old.http},redis://{old.redis}", "--overwrite")[0] == 0
    assert_filled(old.redis.partition(":")[2])
    assert copy(old.http, "--to", new.http, "--verify")[0] == 1
    assert copy(f"http://{old.http},redis://{old.redis}", "--to", new.http, "--verify")[0] == 0
    with redis.Redis(*new.redis.split(":")) as source:
        source.sadd("set", 1)
    out = copy(new.http, "--to", f"http://{old.http},redis://{old.redis}", "--dry-run")[1]
    assert b"no type set before cluster version 3" in out
    assert b"keys: 4 supported" in out


@pytest.mark.nightly
async def test_a_cluster_of_release_0_9_gives_every_type_database_and_group(start_cluster, copy):
    old = await start_cluster(3, "--request-timeout", "30s", etcd=False, redis=True, program=old_program(9))
    new = await start_cluster(1, "--request-timeout", "30s", etcd=False, redis=True)
    source, target = old.nodes[0], new.nodes[0]
    data, parts = DataSet(old, 500, 100), [RedisData(), Collections(), CompressedValues(), AtomicDatabases()]
    for part in (data, *parts):
        await part.write(source)
    assert copy(source.http, "--to", target.http)[0] == 0
    for part in parts:
        await part.check(target)
    found = await data.read(target)
    assert {key: entry and entry[:2] for key, entry in found.items()} == {
        key: entry and entry[:2] for key, entry in data.expected.items()
    }, "only the ETags change"
    assert copy(source.http, "--to", target.http, "--verify")[0] == 0


def test_a_cluster_is_not_copied_to_itself_under_another_address(lone_node, copy):
    assert "the same cluster" in refused(copy(lone_node.http.replace("127.0.0.1", "localhost")), 1)


def test_vanishing_keys_are_skipped_and_a_failed_copy_says_how_far_it_got(copy, target):
    with contextlib.closing(StandIn()) as source:
        source.will_answer(404)
        source.will_answer(503)
        source.will_answer(200, {"keys": ["deleted", "expiring"], "cursor": "AQ"})
        source.will_answer(404, {"type": "urn:zephyr:problem:not-found"})
        source.will_answer(200, b"v", X_Zephyr_Ttl="0")
        source.will_answer(200, {})
        source.will_answer(401)
        code, out, err = copy(source.url, "--concurrency", "1")
    assert (code, out, target.get_many(["deleted", "expiring"])) == (1, b"", {})
    assert "2 expired or deleted" in err
    assert "--from-token" in err


async def test_every_key_of_the_first_release_arrives(start_cluster, new_node, target, copy):
    old = await start_cluster(0, wait=False)
    old.nodes += map(new_node, range(3))
    for node in old.nodes:
        node.program = releases.program(releases.FIRST)
        node.shutdown_delay = ""
    old.start_all()
    await old.wait_ready()
    old.nodes.append(newcomer := new_node(3))
    old.start(newcomer)
    await until(lambda: newcomer.ended, "a current node refuses to start in the old cluster")
    assert "zephyr copy" in newcomer.log.read_text()
    values = {b"old +%d/../%c" % (number, number % 256): b"%d" % number for number in range(2100)}
    with Client(old.nodes[0].http, timeout=WAIT_MAX_S) as source:
        source.set_many(values | {"old +deleted": "x", "old other": "x"}, w="all")
        source.delete("old +deleted")
        source.set("old +json", "{}", ttl=1000, content_type="application/json")
        source.incr("old +counter", 41)
    values |= {b"old +json": b"{}", b"old +counter": b"41"}
    code, out, err = copy(old.nodes[1].http, "--prefix", "old +", "-o", "json")
    assert code == 0
    assert re.fullmatch(r"(\d+%: .*, 0 failed\n)*", err), "only the progress lines of a slow copy"
    assert json.loads(out)["copied"] == len(values)
    assert target.get_many(target.scan("old")) == values
    headers = target.request("GET", key_path("old +json")).headers
    assert (headers["content-type"], headers["cache-control"]) == ("application/json", "no-cache")
    assert 500 < int(headers["x-zephyr-ttl"]) <= 1000
    assert copy(old.nodes[1].http, "--prefix", "old +json", "--verify")[0] == 0
    assert (target.incr("old +counter"), target.get_entry("old +counter").ttl) == (42, None)
