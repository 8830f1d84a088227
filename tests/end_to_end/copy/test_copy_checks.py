"""`zephyr copy --verify` and `--dry-run`, and what a copy says of the keys that it keeps."""

import json
import shutil
from urllib.parse import unquote_to_bytes

import pytest

from tests.support.cli.scripted_node import refused
from tests.support.processes import copy_servers
from tests.support.processes.copy_servers import ADDERS, TTL_S, add, client, dump, fill, redis_node, user_url
from zephyr.cli import copy_reports
from zephyr.cli.copying import comparison, redis_source

pytestmark = pytest.mark.skipif(not shutil.which("redis-server"), reason="needs redis-server")
ports, old, back, ours = copy_servers.ports, copy_servers.old, copy_servers.back, copy_servers.ours
copy, between_pages = copy_servers.copy, copy_servers.between_pages
HOSTILE_KEYS = (b"\x1b[2J\x07", b"a\r\nb\tc", b"\xff\0", b"..", b"../%2F?x#", b"-f", b"[red]*", "\u202e".encode())


@pytest.fixture(params=["Redis to HTTP", "Redis to a port", "HTTP to Redis"])
def sides(request, ports, old, back, ours):
    """The arguments of a copy, and then the ports at which a test reaches its two sides."""
    return {
        "Redis to HTTP": ((old, ports[3]), old, ours),
        "Redis to a port": ((old, ours), old, ours),
        "HTTP to Redis": ((ports[3], back), ours, back),
    }[request.param]


def verify(copy, *arguments):
    """Return the exit code, and the kind of difference by database and key."""
    code, out, _ = copy(*arguments, "--verify", "-o", "json")
    rows = json.loads(out)["differences"]
    return code, {(row["database"], unquote_to_bytes(row["key"])): row["difference"] for row in rows}


CHANGES = {
    # What both sides get, what only the target gets then, and how the key differs.
    "string": ("SET K ab", "SET K ac", "value"),
    "empty string": ("SET K a", "SETRANGE K 1 b", "value"),
    "type": ("SADD K a", "DEL K; RPUSH K a", "value"),
    "field": ("HSET K a 1 b 2", "HSET K b 3", "value"),
    "fields swapped": ("HSET K a 1 b 2", "HSET K a 2 b 1", "value"),
    "field boundary": ("HSET K ab c", "DEL K; HSET K a bc", "value"),
    "field order": ("HSET K a 1 b 2", "DEL K; HSET K b 2 a 1", None),
    "member": ("SADD K a b", "SREM K a; SADD K c", "value"),
    "member added": ("SADD K a", "SADD K b", "value"),
    "score": ("ZADD K 0.1 a", "ZADD K 0.10000000000000002 a", "value"),
    "zero": ("ZADD K -0 a 1e22 b", "DEL K; ZADD K 0 a 10000000000000000000000 b", None),
    "list order": ("RPUSH K a b", "DEL K; RPUSH K b a", "value"),
    "list repeats": ("RPUSH K a", "RPUSH K a a", "value"),
    "missing": ("HSET K a 1", "DEL K", "missing"),
    "extra string": ("EXISTS K", "SET K a", "extra"),
    "extra set": ("EXISTS K", "SADD K a", "extra"),
    "ttl lost": ("SET K a EX 1000", "PERSIST K", "expiry"),
    "ttl added": ("SADD K a", "EXPIRE K 1000", "expiry"),
    "ttl longer": ("SET K a EX 1000", "EXPIRE K 2000", "expiry"),
    "ttl shorter": ("RPUSH K a; EXPIRE K 2000", "EXPIRE K 1000", "expiry"),
    "ttl of ages": ("SET K a EX 900000000000", "EXISTS K", None),
}


def send(connection, key, commands):
    for command in commands.split("; "):
        connection.execute_command(*(key if word == "K" else word for word in command.split()))


@pytest.mark.nightly(but=["Redis to a port"])
def test_verify_finds_each_kind_of_difference_and_no_other(sides, copy):
    arguments, source_port, target_port = sides
    with client(source_port) as first, client(source_port, 15) as source, client(target_port, 15) as target:
        fill(first)
        for key, (commands, _, _) in CHANGES.items():
            send(source, key, commands)
        assert copy(*arguments)[0] == 0
        assert verify(copy, *arguments) == (0, {})
        for key, (_, commands, _) in CHANGES.items():
            send(target, key, commands)
    expected = {(15, key.encode()): kind for key, (_, _, kind) in CHANGES.items() if kind}
    assert verify(copy, *arguments) == (1, expected)
    code, out, err = copy(*arguments, "-o", "json")
    assert (code, json.loads(out)["kept_different"]) == (1, [*expected.values()].count("value"))
    assert "the target has a different value for 11 keys" in refused((code, out, err), 1)


def test_only_the_keys_of_the_prefix_and_the_named_databases_are_compared(old, ours, copy):
    with client(old, 3) as source, client(ours, 5) as target, client(ours, 3) as elsewhere:
        source.mset({"a:same": 1, "a:missing": 1, "b:missing": 1})
        target.mset({"a:same": 1, "a:extra": 1, "b:extra": 1})
        elsewhere.set("a:elsewhere", 1)
    found = verify(copy, f"redis://127.0.0.1:{old}/3", f"redis://127.0.0.1:{ours}/5", "--prefix", "a:")
    assert found == (1, {(3, b"a:missing"): "missing", (5, b"a:extra"): "extra"})
    assert set(verify(copy, f"redis://127.0.0.1:{old}/3", ours, "--prefix", "a:e")[1]) == {(3, b"a:elsewhere")}


def test_what_one_side_cannot_hold_is_a_difference(ports, old, back, ours, copy):
    with client(old) as source, client(old, 17) as beyond, client(back) as other:
        source.mset({"": 1, "k" * 16385: 1})
        beyond.set("a", 1)
        for server in (source, other):
            server.xadd("stream", {"a": 1})
    keys = {(0, b""), (0, b"k" * 64 + b"..."), (0, b"stream"), (17, b"a")}
    assert verify(copy, old, ports[3]) == (1, dict.fromkeys(keys, "missing"))
    assert verify(copy, ports[3], old) == (1, dict.fromkeys(keys, "extra"))
    assert set(verify(copy, old, ours)[1]) == set(verify(copy, ours, old)[1]) == keys
    assert set(verify(copy, f"redis://127.0.0.1:{old}/17", ports[3])[1]) == {(17, b"a")}
    assert verify(copy, old, back, "--prefix", "s") == (1, {(0, b"stream"): "unchecked"})


def test_a_key_that_is_about_to_expire_may_be_on_one_side_only(old, ours, copy, monkeypatch):
    with client(old) as source, client(ours) as target:
        source.set("missing", 1, ex=TTL_S)
        target.set("extra", 1, ex=TTL_S)
    assert len(verify(copy, old, ours)[1]) == 2
    monkeypatch.setattr(comparison, "EXPIRY_SLACK_S", TTL_S + 1)
    assert verify(copy, old, ours) == (0, {})


@pytest.mark.nightly
@pytest.mark.parametrize("kind", ADDERS)
def test_one_member_of_a_paged_collection_is_a_difference(old, ours, copy, between_pages, kind):
    with client(old) as source, client(ours) as target:
        add(source, kind, "key", range(600), size=70)
        add(target, kind, "key", range(600), size=70)
        assert verify(copy, old, ours) == (0, {})
        add(source, kind, "key", [600])
        add(target, kind, "key", [601])
    assert verify(copy, old, ours) == (1, {(0, b"key"): "value"})


def test_a_collection_that_cannot_be_read_in_one_state_is_not_called_equal(old, back, copy, between_pages, monkeypatch):
    for port in (old, back):
        with client(port) as server:
            add(server, "set", "key", range(100))
    monkeypatch.setattr(redis_source, "AT_ONCE_MEMBERS_MAX", 60)
    assert verify(copy, user_url(old, "+@read", "+info"), back) == (1, {(0, b"key"): "unchecked"})


def test_a_copy_needs_no_right_to_read_the_target(old, back, copy):
    for port in (old, back):
        with client(port) as server:
            server.set("key", port)
    target = user_url(back, "+set", "+info")
    assert "1 key that could not be compared" in refused(copy(old, target), 1)
    assert "1 key that could not be compared" in refused(copy(old, target, "--keep"), 0)


def test_neither_option_sends_a_write(old, back, ours, copy, between_pages):
    with client(old) as source, client(back) as target:
        fill(source)
        add(source, "hash", "paged", range(100))
        target.mset({"extra": 1, "lasting string": 1})
        source.config_resetstat()
        target.config_resetstat()
        for flags in (["--dry-run"], ["--dry-run", "--overwrite"], ["--verify"]):
            for url in (back, ours):
                assert copy(old, url, *flags)[0] == ("--verify" in flags)
        writes = {f"cmdstat_{name}" for name in source.acl_cat("write")}
        assert "cmdstat_set" in writes
        assert writes.isdisjoint({*source.info("commandstats"), *target.info("commandstats")})
    assert dump(ours) == {}
    for flag in ("--overwrite", "--dry-run"):
        assert "only compares" in refused(copy(old, ours, "--verify", flag), 64)


def test_output_is_bounded_and_cannot_control_a_terminal(ports, old, ours, copy, monkeypatch):
    monkeypatch.setattr(copy_reports, "KEYS_SHOWN", len(HOSTILE_KEYS))
    with client(old) as source, client(ours) as target:
        source.mset(dict.fromkeys(HOSTILE_KEYS, "old secret"))
        target.mset(dict.fromkeys(HOSTILE_KEYS, "new secret") | {f"extra {number}": 1 for number in range(30)})
        for number in range(30):
            source.xadd(b"\x1b%d" % number + bytes(100_000), {"a": 1})
    assert {key for (_, key), kind in verify(copy, old, ports[3])[1].items() if kind == "value"} == set(HOSTILE_KEYS)
    for flags, lines in ((["--verify"], 2 + 3 * len(HOSTILE_KEYS)), (["--dry-run"], 3), ([], 3)):
        with client(old) as source:
            source.config_resetstat()
        _, out, err = copy(old, ports[3], *flags)
        text = out.decode() + err
        assert text.replace("\n", "").replace("\t", "").isprintable()
        assert (text.count("\n"), len(text) < 4000, "secret" in text) == (lines, True, False)


def test_a_dry_run_names_the_commands_and_keys_that_would_not_work(old, ours, copy):
    with client(old) as source:
        source.config_resetstat()
        fill(source)
        assert copy(old, ours, "--dry-run")[0] == 0
        send(source, "script", "EVAL return 0; CONFIG SET maxmemory 0; CLIENT GETNAME")
        code, out, _ = copy(old, ours, "--dry-run")
        assert (code, b"limited: EVAL (1 call)" in out, b"operators and tools: CONFIG SET" in out) == (0, True, True)
        send(source, "jobs", "RPUSH K a b c; RPOPLPUSH K K; RPOPLPUSH K K; CLIENT REPLY ON; RENAMENX K K")
        assert copy(old, ours, "--dry-run")[0] == 1
        source.pfadd("visitors", 1)
        source.set("text", "HYLLIE is no HyperLogLog")
        source.xadd("events", {"a": 1})
    code, out, _ = copy(old, ours, "--dry-run", "-o", "json")
    found = json.loads(out)
    assert (code, found["supported"], {row["key"] for row in found["keys"]}) == (1, 13, {"visitors", "events"})
    calls = {row["name"]: row["calls"] for row in found["commands"] if row["outcome"] == "unsupported"}
    assert calls == {"rpoplpush": 2, "client|reply": 1, "pfadd": 1, "xadd": 1}


def test_a_dry_run_tells_subscribers_that_there_are_no_keyspace_events(old, ours, copy):
    with client(old) as source, source.pubsub() as subscriber:
        source.config_resetstat()
        subscriber.psubscribe("__keyevent@0__:expired")
        assert subscriber.get_message(timeout=None)["type"] == "psubscribe"
        code, out, _ = copy(old, ours, "--dry-run")
    assert (code, b"limited: PSUBSCRIBE (1 call)\n  keyspace events" in out) == (0, True)


def test_a_dry_run_fails_if_the_source_runs_scripts_and_the_target_does_not(old, copy, tmp_path):
    with redis_node(tmp_path, "--redis-scripts", "off") as node:
        with client(old) as source:
            source.config_resetstat()
            assert copy(old, node.http, "--dry-run")[0] == 0
            source.evalsha(source.script_load("return 1"), 0)
        for url in (node.http, node.redis_port):
            code, out, _ = copy(old, url, "--dry-run")
            assert (code, b"EVALSHA (1 call), SCRIPT LOAD (1 call)\n  the target runs no" in out) == (1, True)


def test_redis_as_a_target_has_limits_too(old, back, ours, copy):
    with client(ours) as source, client(old) as other:
        fill(source)
        other.pfadd("visitors", 1)
    assert copy(ours, back, "--dry-run")[0] == copy(old, back, "--dry-run")[0] == 0
    with client(old) as source, client(back) as target:
        source.hset("large", "field", bytes((1 << 20) + 1))
        target.config_set("proto-max-bulk-len", 1 << 20)
        try:
            assert b"proto-max-bulk-len of 1,048,576 bytes\n  large\n" in copy(old, back, "--dry-run")[1]
        finally:
            target.config_set("proto-max-bulk-len", 512 << 20)


def test_a_dry_run_predicts_the_copy_at_each_limit(old, copy, tmp_path):
    value_max, collection_max = 20_000, 100_000
    with redis_node(tmp_path, "--value-max", str(value_max), "--collection-max", str(collection_max)) as node:
        with client(old) as source, client(old, 16) as beyond:
            beyond.set("beyond", 1)
            source.mset({"": 1, "k" * 16384: 1, "k" * 16385: 1})
            for name, more in (("fits", 0), ("too large", 1)):
                source.set(f"string {name}", bytes(value_max + more))
                source.hset(f"field {name}", "f", bytes(value_max + more))
                source.sadd(f"member {name}", bytes(value_max + more))
                source.zadd(f"scored {name}", {bytes(value_max + more): 1})
                source.rpush(f"list {name}", *[bytes(98)] * (199 + more))
                for kind, count in (("hash", 700), ("set", 700), ("zset", 330)):
                    add(source, kind, f"{kind} {name}", range(count * (1 + 2 * more)), size=100)
        for url in (node.http, node.redis_port):
            predicted = json.loads(copy(old, url, "--dry-run", "-o", "json")[1])
            assert (predicted["supported"], predicted["unsupported"]) == (9, 11)
            assert copy(old, url, "--overwrite")[1].startswith(
                b"9 copied (%b bytes)" % f"{predicted['bytes']:,}".encode()
            )
            left = {(row["database"], unquote_to_bytes(row["key"])) for row in predicted["keys"]}
            assert set(verify(copy, old, url)[1]) == left
