"""The command line reaches the keys that Redis clients keep in other databases."""

import json

import pytest
import redis

from tests.support.processes.lone_process import get, node
from tests.support.waiting import NEVER_S, block_until
from zephyr.cli import main
from zephyr.local.etcd import free_port


@pytest.fixture(scope="module")
def served():
    port = free_port()
    with node("--redis", str(port)) as process:
        block_until(lambda: get(process.http, "/readyz")[0] == 200)
        with redis.Redis(port=port) as zero, redis.Redis(port=port, db=1) as one:
            yield f"http://{process.http}", zero, one


@pytest.fixture
def zephyr(served, capfdbinary):
    def run(*words, code=0):
        found = main([*words, "--url", served[0]])
        output = capfdbinary.readouterr()
        assert found == code, output.err
        return (output.err if code else output.out).decode()

    return run


def test_each_key_command_works_in_the_database_that_it_names(served, zephyr):
    _, zero, one = served
    zero.set("a b", "zero")
    one.set("a b", "one")
    assert zephyr("get", "-n", "1", "--encoded", "a%20b") == "one"
    [replica] = json.loads(zephyr("explain", "--database", "2", "a b", "-o", "json"))["replicas"]
    assert replica["state"] == "absent"
    assert " value " in zephyr("explain", "-n", "1", "a b").replace("\t", " ")
    zephyr("put", "-n", "1", "n", "4")
    zephyr("incr", "-n", "1", "n", "-7")
    zephyr("ttl", "-n", "1", "n", "1h")
    assert int(zephyr("ttl", "-n", "1", "n")) > 3000
    assert one.get("n") == b"-3"
    zephyr("del", "-n", "1", "--encoded", "a%20b")
    assert zephyr("scan", "-n", "1") == "n\n"
    one.set("a c", "one")
    zephyr("flush", "-n", "1", "--prefix", "a")
    assert one.keys() == [b"n"]
    zephyr("flush", "-n", "1", "--prefix", "")
    assert (one.keys(), zero.keys(), zero.get("a b")) == ([], [b"a b"], b"zero")


@pytest.mark.parametrize("command", ["get", "explain", "del"])
def test_a_database_that_does_not_exist_is_refused(zephyr, command):
    assert f"between 0 and {31 if command == 'explain' else 15}" in zephyr(command, "-n", "32", "key", code=1)


@pytest.mark.parametrize(
    "command", ["get k", "put k v", "del k", "incr k", "ttl k", "ttl k 1h", "scan", "flush --prefix="]
)
def test_the_commands_on_keys_name_redis_cli_for_an_atomic_database(zephyr, command):
    assert "redis-cli -n 16" in zephyr(*command.split(), "-n", "16", code=1)


def test_explain_shows_a_key_inside_its_group(served, capfd, monkeypatch):
    monkeypatch.setattr("zephyr.cli.databases.SEARCH_MAX_S", NEVER_S)
    with redis.Redis(port=served[1].connection_pool.connection_kwargs["port"], db=16) as atomic:
        atomic.mset({"a{t}": 1, "b{t}": 1})
    for words, texts in {
        "a{t}": ["the key is in database 16"],
        "a{t} -n 16": ["its group {t} has 2 keys in ", "value"],
        "c{t} -n 16": ["not-in-group", "a read misses: the key is not in its group"],
    }.items():
        assert main(["explain", *words.split(), "--url", served[0]]) == 0
        output = "".join(capfd.readouterr())
        assert all(text in output for text in texts), output


def test_a_hash_has_a_ttl_like_any_value(served, zephyr):
    served[2].hset("hash", "field", "value")
    assert zephyr("ttl", "-n", "1", "hash") == "none\n"
    served[2].expire("hash", 3600)
    assert int(zephyr("ttl", "-n", "1", "hash")) > 3000
    assert "holds a Redis hash" in zephyr("get", "-n", "1", "hash", code=1)
    served[2].delete("hash")
