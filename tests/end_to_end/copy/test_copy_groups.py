"""`zephyr copy` and atomic databases, whose keys only a Redis port gives and takes."""

import json
import shutil

import pytest

from tests.support.processes import copy_servers
from tests.support.processes.copy_servers import ADDERS, TTL_S, add, client, dump, redis_node, redis_server
from zephyr.cli.copying import limits
from zephyr.cli.copying.cluster import ZephyrCluster

pytestmark = pytest.mark.skipif(not shutil.which("redis-server"), reason="needs redis-server")
ports, old, back, ours = copy_servers.ports, copy_servers.old, copy_servers.back, copy_servers.ours
copy, between_pages = copy_servers.copy, copy_servers.between_pages


def fill(port, database):
    """Write each type with and without a TTL, into one group and without a tag. Return the contents."""
    with client(port, database) as connection:
        for name, ttl_s in (("{t} lasting", 0), ("{t} expiring", TTL_S), ("plain", TTL_S)):
            for kind in ("string", *ADDERS):
                key = f"{name} {kind}"
                connection.set(key, 1) if kind == "string" else add(connection, kind, key, range(5))
                if ttl_s:
                    connection.expire(key, ttl_s)
    return dump(port, database)


def url(port, database):
    return f"redis://127.0.0.1:{port}/{database}"


@pytest.mark.nightly(but=["http"])
@pytest.mark.parametrize("scheme", ["http", "redis"])
def test_a_copy_out_of_a_cluster_includes_its_atomic_databases(ports, ours, back, copy, scheme):
    source, expected = ports[3] if scheme == "http" else ours, fill(ours, 19)
    assert (copy(source, back)[0], dump(back, 19)) == (0, expected)


@pytest.mark.nightly
@pytest.mark.parametrize("scheme", ["http", "redis"])
def test_a_copy_between_clusters_keeps_types_and_ttls(ports, ours, copy, tmp_path, scheme):
    expected = fill(ours, 31)
    with redis_node(tmp_path) as node:
        sides = (ports[3], node.http) if scheme == "http" else (ours, node.redis_port)
        assert copy(*sides, "--dry-run")[1].startswith(b"keys: 15 supported")
        assert copy(*sides, "--verify")[1].count(b"missing\t31") == 15
        for flags, outcome in (((), "copied"), ((), "kept"), (("--overwrite",), "copied"), (("--verify",), "equal")):
            code, out, _ = copy(*sides, *flags, "-o", "json")
            assert (code, json.loads(out)[outcome], dump(node.redis_port, 31)) == (0, 15, expected)


@pytest.mark.nightly
@pytest.mark.parametrize("kind", ADDERS)
def test_collections_of_several_pages_arrive_in_a_group_and_beside_it(old, ours, copy, between_pages, kind):
    with client(old, 0) as source:
        for key in ("{t}a", "{t}b", "plain"):
            add(source, kind, key, range(300), size=0 if "{" in key or kind == "list" else 4000)
    for flags in ((), ("--overwrite",)):
        assert (copy(url(old, 0), url(ours, 16), *flags)[0], dump(ours, 16)) == (0, dump(old))


@pytest.mark.nightly
def test_a_redis_gives_its_higher_databases_only_if_the_target_names_one(ports, old, ours, copy):
    expected = fill(old, 17)
    for target in (ports[3], ours):
        code, _, err = copy(old, target)
        assert (code, "skipped 15 keys: database 17: " in err, "name it in both URLs" in err) == (1, True, True)
    assert dump(ours, 17) == {}
    assert (copy(url(old, 17), url(ours, 16))[0], dump(ours, 16)) == (0, expected)


@pytest.mark.nightly
def test_a_redis_with_16_databases_is_told_what_it_lacks(ports, ours, copy, tmp_path):
    with redis_server(tmp_path) as stock:
        assert copy(ports[3], stock)[::2] == copy(ours, stock, "--verify")[::2] == (0, "")
        expected = fill(ours, 16)
        code, _, err = copy(ports[3], stock)
        assert (code, "skipped 15 keys: database 16: " in err, "name it in both URLs" in err) == (1, True, True)
        assert copy(ours, stock, "--dry-run")[0] == copy(ours, stock, "--verify")[0] == 1
        assert (copy(url(ours, 16), url(stock, 3))[0], dump(stock, 3)) == (0, expected)


@pytest.mark.nightly
def test_keys_that_need_an_unreachable_redis_port_are_reported(ports, ours, back, copy, monkeypatch):
    monkeypatch.setattr(ZephyrCluster, "_find_port", lambda _self: "it is not mapped")
    assert copy(ports[3], back)[::2] == (0, "")
    fill(ours, 16)
    code, _, err = copy(ports[3], back)
    assert (code, "skipped 15 keys: database 16 needs a Redis port (it is not mapped)" in err) == (1, True)


@pytest.mark.nightly
def test_a_dry_run_finds_the_groups_that_would_be_full(old, ours, copy, monkeypatch):
    monkeypatch.setattr(limits, "GROUP_KEYS_MAX", 3)
    with client(old) as source:
        source.mset(
            {f"{{many}}{number}": 1 for number in range(5)} | {"{big}a": bytes(600_000), "{big}b": bytes(600_000)}
        )
        source.eval("return 1", 0)
    code, out, _ = copy(url(old, 0), url(ours, 16), "--dry-run")
    assert (code, b"unsupported: 3 keys: the group of its hash tag would exceed" in out) == (1, True)
    assert b"in database 16" in out.partition(b"limited: EVAL")[2]
