"""`zephyr copy` from and to real Redis servers."""

import contextlib
import itertools
import json
import re
import shutil

import pytest
import redis

from tests.support.cli.scripted_node import refused
from tests.support.clients.client_secrets import ANY_SECRET, SECRETS, WRONG, ClientSecrets
from tests.support.processes import copy_servers, lone_process
from tests.support.processes.copy_servers import ADDERS, TTL_S, add, client, contents, dump, fill, redis_server
from tests.support.waiting import WAIT_MAX_S, block_until
from zephyr.cli.copying import redis_source, redis_target
from zephyr.cli.copying.values import Value
from zephyr.client import Client
from zephyr.local.etcd import free_port

pytestmark = pytest.mark.skipif(not shutil.which("redis-server"), reason="needs redis-server")
ports, old, back, ours = copy_servers.ports, copy_servers.old, copy_servers.back, copy_servers.ours
either, copy, between_pages = copy_servers.either, copy_servers.copy, copy_servers.between_pages


@pytest.mark.parametrize("scheme", ["http", "redis"])
def test_all_types_and_databases_go_there_and_back(ports, old, copy, scheme):
    _, back, ours, http = ports
    for database in (0, 15):
        with client(old, database) as source:
            fill(source)
    url = http if scheme == "http" else ours
    for source, target in ((old, url), (url, back)):
        code, out, err = copy(source, target)
        assert (code, out[:10], err) == (0, b"22 copied ", "")
    for database in (0, 1, 15):
        assert dump(old, database) == dump(ours, database) == dump(back, database)


def test_short_strings_travel_and_are_compared_in_pipelines(old, either, copy, monkeypatch):
    with client(old) as source, client(either) as target:
        source.mset({f"key-{number}": number for number in range(450)} | {"long": bytes(40_000), "empty": ""})
        source.expire("key-7", TTL_S)
        target.mset({"key-1": "1", "key-2": "other"})
        target.hset("key-3", "field", "value")
        alone, read = [], redis_source.RedisSource.read
        monkeypatch.setattr(
            redis_source.RedisSource, "read", lambda *given, **named: alone.append(given[2]) or read(*given, **named)
        )
        code, out, err = copy(old, either)
        assert (code, out[:11], b"3 already there" in out) == (1, b"449 copied ", True)
        assert "a different value for 2 keys" in err
        assert sorted(re.findall(rb"key-\d+", copy(old, either, "--verify")[1])) == [b"key-2", b"key-3"]
        assert (copy(old, either, "--overwrite")[0], copy(old, either, "--verify")[0]) == (0, 0)
        assert set(alone) == {b"long", b"key-3"}
        assert dump(old) == dump(either)


def test_existing_keys_are_kept_or_replaced_but_never_merged(old, either, copy, monkeypatch):
    monkeypatch.setattr(redis_target, "PAGE_BYTES", 1000)
    with client(old) as source, client(either) as target:
        fill(source)
        add(source, "hash", "paged", range(50))
        for key in source.scan_iter():
            target.hset(key, "newer", 1)
            target.expire(key, TTL_S)
    before = dump(either)
    assert b"0 copied (0 bytes), 12 already there" in copy(old, either)[1]
    assert dump(either) == before
    assert copy(old, either, "--overwrite")[0] == 0
    assert dump(either) == dump(old)


def test_what_stays_behind_is_counted(ports, old, ours, copy):
    with client(old) as source, client(old, 17) as beyond:
        source.mset({"": 1, "k" * 16385: 1, "huge": bytes(2 << 20)})
        source.sadd(redis_target._scratch_key(b"interrupted"), "part")
        source.set("century", 1, ex=100 * 365 * 86400)
        beyond.mset({"a": 1, "b": 2})
        for key in ("events", "more events"):
            source.xadd(key, {"a": 1})
    for url in (ports[3], ours):
        code, out, err = copy(old, url, "--overwrite", "-o", "json")
        counts = json.loads(out)
        assert (code, counts["copied"], counts["failed"], counts["skipped"]) == (1, 1, 3, 4)
        assert counts["databases_left_out"] == [17]
        assert "skipped 2 keys: the type stream is not supported" in err
        assert "could not copy huge" in err


def test_a_url_chooses_a_database_and_a_prefix_is_literal(old, ours, copy):
    for database in (0, 3):
        with client(old, database) as source:
            source.mset({"a*[1": database, "ab[1": database})
    assert copy(f"redis://127.0.0.1:{old}/3", f"redis://127.0.0.1:{ours}/5", "--prefix", "a*[")[0] == 0
    assert [dump(ours, database) for database in (0, 3, 5)] == [{}, {}, {b"a*[1": (b"3", False)}]
    assert "name one in both" in refused(copy(old, f"redis://127.0.0.1:{ours}/5"), 64)
    assert "the same cluster" in refused(copy(old, f"redis://localhost:{old}"), 1)


@pytest.mark.nightly(but=["back-hash", "back-list", "ours-set", "ours-zset"])
@pytest.mark.parametrize("kind", ADDERS)
def test_a_paged_collection_appears_whole_or_not_at_all(old, either, copy, between_pages, kind):
    with client(old) as source, client(either) as target:
        add(source, kind, "a}b", range(600), size=70)
        between_pages(target.delete)  # As an eviction does.
        assert "did not keep all of it" in refused(copy(old, either), 1)
        assert dump(either) == {}

        seen = []
        between_pages(lambda scratch: seen.append((target.exists("a}b"), target.ttl(scratch) > 0)))
        assert copy(old, either)[0] == 0
        assert (set(seen), dump(either)) == ({(0, True)}, dump(old))

        target.delete("a}b")
        between_pages(lambda _scratch: source.delete("a}b"))
        assert b"1 expired or deleted" in copy(old, either)[1]
        assert dump(either) == {}


@pytest.mark.parametrize("members", [1, 600])
@pytest.mark.parametrize("kind", ADDERS)
def test_a_collection_that_is_refused_leaves_the_old_value(ports, old, ours, copy, *, kind, members):
    with client(old) as source, client(ours) as target:
        add(source, kind, "key", range(members - 1), size=700)
        add(source, kind, "key", [members], size=1 << 20)
        target.hset("key", "old", 1)
        target.expire("key", TTL_S)
    for url in (ports[3], ours):
        assert "could not copy key" in copy(old, url, "--overwrite")[2]
        assert dump(ours) == {b"key": ({b"old": b"1"}, True)}


def test_a_collection_that_only_its_last_command_refuses_leaves_the_old_value_in_redis(ours, back, copy, monkeypatch):
    with client(ours) as source, client(back) as target:
        source.zadd("key", {"a": 1})
        target.set("key", "old")
    monkeypatch.setattr(redis_target, "_adding", lambda kind, key, _page: [kind.add, key, b"no score", b"a"])
    assert "could not copy key" in copy(ours, back, "--overwrite")[2]
    assert dump(back) == {b"key": (b"old", False)}


def test_a_ttl_that_the_target_refuses_publishes_nothing(old, either, copy, between_pages, monkeypatch):
    with client(old) as source:
        add(source, "set", "key", range(600), size=70)
    monkeypatch.setattr(Value, "ttl_ms", lambda _value: 1 << 63)
    assert "could not copy key" in copy(old, either)[2]
    assert dump(either) == {}


@pytest.fixture(params=[("old", "ours"), ("ours", "back")], ids=["from Redis", "to Redis"])
def direction(request):
    return [*map(request.getfixturevalue, request.param)]


def generation(connection, kind, number):
    """Replace the key by a collection that shares no member with the other generations."""
    add(connection, kind, "next", range(1000 * number, 1000 * number + 600), size=70)
    connection.rename("next", "key")
    return contents(connection)


def change_the_middle(connection, kind, number):
    """Change a member that was read long ago and one that is still to be read, but neither the size nor the head."""
    if kind == "list":
        for index in (60, 590):
            connection.lset("key", index, number)
    elif kind == "set":
        connection.spop("key", 30)
        add(connection, kind, "key", range(1000 * number, 1000 * number + 30), size=70)
    else:
        for name in contents(connection)[b"key"][0] if number == 1 else ():
            connection.hset("key", name, -1) if kind == "hash" else connection.zadd("key", {name: -1})
    return contents(connection)


@pytest.mark.nightly
@pytest.mark.parametrize("change", [generation, change_the_middle])
@pytest.mark.parametrize("kind", ADDERS)
def test_a_collection_that_keeps_changing_is_copied_in_one_of_its_states(direction, copy, between_pages, kind, change):
    with client(direction[0]) as source:
        states = [generation(source, kind, 0)]
        pages = itertools.count()
        between_pages(lambda _scratch: next(pages) % 4 == 2 and states.append(change(source, kind, len(states))))
        assert copy(*direction)[1].startswith(b"1 copied")
    assert len(states) > 1
    assert dump(direction[1]) in states


def test_a_collection_that_changes_and_is_too_long_for_one_command_fails(direction, copy, between_pages, monkeypatch):
    monkeypatch.setattr(redis_source, "AT_ONCE_MEMBERS_MAX", 100)
    with client(direction[0]) as source, client(direction[1]) as target:
        expected = generation(source, "hash", 0)
        assert (copy(*direction)[0], dump(direction[1])) == (0, expected)
        target.set("key", "old")
        between_pages(lambda _scratch: source.hincrby("key", "count"))
        assert "kept changing" in copy(*direction, "--overwrite")[2]
    assert dump(direction[1]) == {b"key": (b"old", False)}


def test_a_change_while_the_connection_was_broken_is_noticed(old, back, copy, between_pages):
    with client(old) as source:
        states = [generation(source, "set", 0)]

        def interfere(_scratch):
            if len(states) == 1:
                source.client_kill_filter(_type="normal")
                states.append(generation(source, "set", 1))

        between_pages(interfere)
        assert copy(old, back)[0] == 0
    assert dump(back) in states


@pytest.mark.parametrize("rights", [(), ("+watch",), ("+watch", "+multi"), ("+multi", "+exec")])
def test_a_user_who_may_not_watch_gets_one_state_or_advice(old, ours, copy, between_pages, monkeypatch, *, rights):
    url = f"redis://reader:{ANY_SECRET}@127.0.0.1:{old}"
    with client(old) as source:
        source.execute_command(
            "ACL", "SETUSER", "reader", "reset", "on", f">{ANY_SECRET}", "~*", "+@read", "+info", *rights
        )
        states = [generation(source, "set", 0)]
        between_pages(lambda _scratch: len(states) > 1 or states.append(generation(source, "set", 1)))
        assert (copy(url, ours)[0], dump(ours)) == (0, states[0])
        monkeypatch.setattr(redis_source, "AT_ONCE_MEMBERS_MAX", 100)
        assert "needs WATCH, MULTI and EXEC" in copy(url, ours, "--overwrite")[2]
        source.execute_command("ACL", "SETUSER", "reader", "+watch", "+multi", "+exec")
        assert (copy(url, ours, "--overwrite")[0], dump(ours)) == (0, states[1])


def test_a_write_during_the_copy_wins(old, either, copy, between_pages):
    with client(old) as source, client(either) as target:
        add(source, "hash", "large", range(600), size=70)
        between_pages(lambda _scratch: target.set("large", "newer"))
        assert b"1 already there" in copy(old, either)[1]
    assert dump(either) == {b"large": (b"newer", False)}


def test_a_copy_outlasts_broken_connections(old, back, copy, between_pages):
    with client(old) as source, client(back) as target:
        add(source, "set", "large", range(300), size=70)
        between_pages(lambda _scratch: [server.client_kill_filter(_type="normal") for server in (source, target)])
        assert copy(old, back)[0] == 0
    assert dump(back) == dump(old)


def test_passwords_and_certificates(ports, ours, copy, tmp_path):
    files, port, ca = ClientSecrets(tmp_path), free_port(), tmp_path / "ca.crt"
    files.ca.cert_pem.write_to_path(ca)
    tls = ("--tls-port", port, "--tls-cert-file", files.cert, "--tls-key-file", files.key, "--tls-ca-cert-file", ca)
    with redis_server(tmp_path, *tls) as plain:
        with client(plain) as source:
            source.set("a", 1)
            source.execute_command("ACL", "SETUSER", "reader", "on", f">{ANY_SECRET},@/", "~*", "+@read", "+info")
            source.config_set("requirepass", SECRETS["admin"])
        place = f"127.0.0.1:{port}?ssl_certfile={files.cert}&ssl_keyfile={files.key}"
        reader = f"rediss://reader:{ANY_SECRET}%2C%40%2F@{place}"
        for url, *flags in (
            (f"{reader}&ssl_ca_certs={ca}",),
            (f"rediss://{place}", "--ca", ca, "--from-token", SECRETS["admin"]),
            (f"redis://:{SECRETS['admin']}@127.0.0.1:{plain}",),
        ):
            assert copy(url, ours, "--overwrite", *flags)[1].startswith(b"1 copied")
        assert "see --ca" in refused(copy(reader, ours), 2)
        assert "client certificate" in refused(copy(f"rediss://127.0.0.1:{port}", ours, "--ca", ca), 2)
        assert "write rediss://" in refused(copy(port, ours), 2)
        assert "needs a password" in refused(copy(plain, ours, "--token", SECRETS["admin"]), 1)
        assert "refused the password" in refused(copy(f"redis://:{WRONG}@127.0.0.1:{plain}", ours), 1)
        assert "NOPERM" in copy(ours, reader, "--ca", ca)[2]
    with Client(ports[3]) as cluster:
        assert cluster.get("a") == b"1"


@pytest.mark.parametrize(
    "url",
    [f"redis://:{ANY_SECRET}{sign}{ANY_SECRET}@127.0.0.1:1" for sign in "/?#["]
    + [f"redis://:{ANY_SECRET}", f"redis://127.0.0.1:1?{ANY_SECRET}=1", f"{ANY_SECRET},redis://127.0.0.1:1"],
)
def test_a_malformed_url_is_not_repeated(url, copy):
    assert "--from: " in refused(copy(url, "http://127.0.0.1:1"), 64)


def test_a_wrong_port_fails_at_once(ports, old, copy):
    assert "refused" in refused(copy(free_port(), old), 2)
    assert "the only URL" in refused(copy(f"redis://127.0.0.1:{old},redis://127.0.0.1:{ports[1]}", ports[3]), 1)
    assert "not a Redis port" in refused(copy(old, f"redis://{ports[3]}"), 1)


@pytest.mark.nightly
def test_a_redis_cluster_is_a_source_and_a_target(ours, copy, tmp_path, between_pages):
    with contextlib.ExitStack() as stack:
        nodes, buses = [], [free_port() for _ in range(3)]
        for bus in buses:
            flags = ("--cluster-enabled", "yes", "--cluster-port", bus, "--cluster-config-file", f"{bus}.conf")
            port = stack.enter_context(redis_server(tmp_path, *flags))
            nodes.append((port, stack.enter_context(client(port))))
        first, seed = nodes[0]
        for number, (port, node) in enumerate(nodes):
            node.execute_command("CLUSTER", "ADDSLOTSRANGE", number * 5462, min(16383, number * 5462 + 5461))
            seed.execute_command("CLUSTER", "MEET", "127.0.0.1", port, buses[number])
        block_until(lambda: all(node.cluster("info")["cluster_state"] == "ok" for _, node in nodes))
        cluster = stack.enter_context(redis.RedisCluster("127.0.0.1", first))
        fill(cluster)
        add(cluster, "zset", "a}b", range(600), size=70)
        expected = contents(cluster)
        assert all(node.dbsize() for _, node in nodes)
        assert copy(first, ours)[0] == 0
        assert dump(ours) == expected
        cluster.flushall()
        with client(ours, 1) as other:
            other.set("a", 1)
        code, out, _ = copy(ours, first, "-o", "json")
        assert (code, json.loads(out)["databases_left_out"], contents(cluster)) == (1, [1], expected)
        assert b"unsupported: 1 key: database 1" in copy(ours, first, "--dry-run")[1]
        assert b"unchecked\t1\ta\t" in copy(ours, first, "--verify")[1]
        assert copy(f"redis://127.0.0.1:{ours}/0", first, "--verify")[0] == 0


@pytest.mark.nightly
async def test_a_copy_outlasts_a_node_and_reaches_a_locked_cluster(
    start_cluster, old, back, copy, between_pages, *, tmp_path
):
    files = ClientSecrets(tmp_path)
    nodes = (await start_cluster(3, redis=True)).nodes
    with client(old) as source:
        fill(source)
        add(source, "hash", "large", range(600), size=70)
    between_pages(lambda _scratch: nodes[0].ended or nodes[0].kill())
    assert copy(old, ",".join(node.http for node in nodes))[0] == 0
    ca, port, http = tmp_path / "ca.crt", free_port(), f"127.0.0.1:{free_port()}"
    files.ca.cert_pem.write_to_path(ca)
    with lone_process.node("--http", http, "--redis", str(port), *files.token_flags, *files.tls_flags) as locked:
        block_until(lambda: "in-sync" in locked.log.text())
        assert copy(nodes[1].http, f"https://{http}", "--ca", ca, "--token", SECRETS["write"])[0] == 0
        for flag in ("--dry-run", "--verify"):
            assert copy(nodes[1].http, f"https://{http}", "--ca", ca, "--token", SECRETS["read"], flag)[0] == 0
        with client(port, password=SECRETS["read"], ssl=True, ssl_ca_certs=ca) as target:
            assert contents(target) == dump(old)
        assert copy(f"https://{http}", back, "--ca", ca, "--from-token", SECRETS["read"])[0] == 0
        assert dump(back) == dump(old)
        assert copy(old, f"https://{http}", "--ca", ca, "--token", SECRETS["write"])[0] == 0  # It keeps all keys.
        with Client(f"https://{http}", ca=str(ca), token=SECRETS["read"], timeout=WAIT_MAX_S) as cache:
            assert cache.request("GET", "/info").json()["troubles"] == []


def test_a_hash_above_the_value_limit_goes_there_and_back(ports, old, back, copy):
    with client(old) as source:
        add(source, "hash", "large", range(20_000), size=80)
        source.expire("large", TTL_S)
    assert copy(old, ports[3])[0] == copy(ports[3], back)[0] == 0
    assert dump(back) == dump(old)
