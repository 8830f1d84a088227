"""`zephyr copy` with Redis servers as they are found: hosted, restricted, resharding, or only like Redis."""

import contextlib
import json
import re
import shutil
import sys

import pytest
import redis

from tests.support.cli.scripted_node import refused
from tests.support.clients.client_secrets import ANY_SECRET, ClientSecrets
from tests.support.processes import copy_servers
from tests.support.processes.copy_servers import ADDERS, add, client, contents, dump, fill, redis_server, user_url
from tests.support.waiting import block_until
from zephyr.cli.copying.resp import ErrorReply, RespConnection
from zephyr.cli.copying.urls import split_sides
from zephyr.local.etcd import free_port
from zephyr.ring.slots import key_slot

pytestmark = pytest.mark.skipif(not shutil.which("redis-server"), reason="needs redis-server")
ports, old, back, ours = copy_servers.ports, copy_servers.old, copy_servers.back, copy_servers.ours
copy, between_pages = copy_servers.copy, copy_servers.between_pages
YEAR_S = 365 * 86400


@pytest.mark.parametrize(
    ("text", "is_tls", "database"),
    [
        ("valkey://host/2", False, 2),
        ("VALKEYS://host", True, None),
        ("redis://host?protocol=3&family=0&socket_timeout=5&db=2", False, 2),
        ("redis://host?database=2&clientName=shop&timeout=5s", False, 2),
        ("redis://host/2?dial_timeout=3&pool_size=10&max_retries=2&", False, 2),
        ("rediss://host?ssl_check_hostname=False&decode_responses=True&health_check_interval=30", True, None),
    ],
)
def test_the_urls_of_other_clients_are_read(text, is_tls, database):
    others, [url] = split_sides(text)
    assert (others, url.host, url.port, url.is_tls, url.database) == ("", "host", 6379, is_tls, database)


@pytest.mark.parametrize(
    ("text", "advice"),
    [
        ("redis://host?prefix=app:", "takes the parameters"),
        ("redis://host?ssl=true", "need rediss://"),
        ("rediss://host?ssl_check_hostname=perhaps", "true or false"),
        ("unix:///run/redis.sock", "redis://HOST:PORT"),
        ("redis+sentinel://host/mymaster", "redis://HOST:PORT"),
        ("tcp://host:6379", "redis://HOST:PORT"),
        ("./dump.rdb", "redis-server"),
        ("/var/lib/redis/appendonly.aof", "redis-server"),
    ],
)
def test_a_url_that_would_be_misread_gets_advice(text, advice):
    with pytest.raises(ValueError, match=advice):
        split_sides(text)


def test_a_redis_port_without_its_scheme_gets_advice(ports, old, copy, monkeypatch):
    monkeypatch.setattr(sys.modules["zephyr.cli.copy"], "RETRIES", 0)
    for sides in ((f"127.0.0.1:{old}", ports[3]), (ports[3], f"127.0.0.1:{old}")):
        assert "write redis://" in refused(copy(*sides), 4)


def test_a_refused_password_with_a_percent_sign_gets_advice(old, ours, copy):
    with client(old) as source:
        source.execute_command("ACL", "SETUSER", "percent", "on", f">{ANY_SECRET}%cd12", "~*", "+@all")
    assert "%25" in refused(copy(f"redis://percent:{ANY_SECRET}%cd12@127.0.0.1:{old}", ours), 1)
    assert copy(f"valkey://percent:{ANY_SECRET}%25cd12@127.0.0.1:{old}?protocol=3", ours)[0] == 0


def test_a_hosted_redis_is_trusted_beside_the_authority_of_the_target(ours, copy, tmp_path, monkeypatch):
    files, port = ClientSecrets(tmp_path), free_port()
    public, private = tmp_path / "public.crt", tmp_path / "private.crt"
    files.ca.cert_pem.write_to_path(public)
    type(files.ca)().cert_pem.write_to_path(private)
    tls = ("--tls-port", port, "--tls-cert-file", files.cert, "--tls-key-file", files.key, "--tls-auth-clients", "no")
    with redis_server(tmp_path, *tls):
        url = f"rediss://127.0.0.1:{port}"
        assert "see --ca" in refused(copy(url, ours, "--ca", private), 2)
        monkeypatch.setenv("SSL_CERT_FILE", str(public))
        for flags in ((), ("--dry-run",), ("--verify",)):
            assert copy(url, ours, "--ca", private, *flags)[0] == 0
        assert "CERTIFICATE_VERIFY_FAILED" in refused(copy(f"{url}?ssl_ca_certs={private}", ours), 2)
        assert "mismatch" in refused(copy(f"rediss://localhost:{port}", ours), 2)
        assert copy(f"rediss://localhost:{port}?ssl_check_hostname=false", ours)[0] == 0


def test_a_user_without_info_copies_all_databases(old, back, copy):
    for database in (0, 19):
        with client(old, database) as source:
            fill(source)
    source_url, target_url = (user_url(port, "+@all", "-@dangerous") for port in (old, back))
    code, out, err = copy(source_url, target_url)
    assert (code, out[:10], err) == (0, b"22 copied ", "")
    assert [dump(back, 0), dump(back, 19)] == [dump(old, 0), dump(old, 19)]
    assert copy(source_url, target_url, "--verify")[1].startswith(b"22 equal")
    assert "commands were not checked" in copy(source_url, target_url, "--dry-run")[2]
    for sides in ((source_url, source_url), (source_url, old), (old, source_url)):
        assert "the same cluster" in refused(copy(*sides, "--verify"), 1)


def test_a_user_who_cannot_find_the_databases_must_name_one(old, ours, copy):
    with client(old) as source:
        fill(source)
    url = user_url(old, "+@read")
    assert "name one" in refused(copy(url, ours), 1)
    assert (copy(f"{url}/0", ours)[0], dump(ours)) == (0, dump(old))


@pytest.fixture
def replica(old, tmp_path):
    """The port of a replica of `old` that is up to date."""
    with client(old) as master:
        master.config_set("repl-diskless-sync-delay", 0)
        master.mset(dict.fromkeys(range(100), "v"))
    with redis_server(tmp_path, "--databases", 20, "--replicaof", "127.0.0.1", old) as port, client(port) as server:
        block_until(lambda: server.info()["master_link_status"] == "up")
        yield port


def break_link(port):
    with client(port) as server:
        server.replicaof("127.0.0.1", free_port())


def test_a_replica_is_a_source_only_while_its_link_is_up(replica, ours, copy):
    assert copy(replica, ours)[1].startswith(b"100 copied")
    assert copy(replica, ours, "--verify")[0] == 0
    assert copy(user_url(replica, "+@all", "-info"), ours, "--verify")[0] == 0
    break_link(replica)
    for source in (replica, user_url(replica, "+@all", "-info")):
        for flags in ((), ("--overwrite",), ("--verify",), ("--dry-run",)):
            assert "link to its master is down" in refused(copy(source, ours, *flags), 1)
    assert "link to its master is down" in copy(ours, replica, "--verify")[2]
    assert "+info" in refused(copy(user_url(replica, "+@all", "-@dangerous"), ours), 1)


def test_a_link_that_breaks_while_the_last_keys_are_compared_is_noticed(replica, ours, copy, replies):
    assert copy(replica, ours)[0] == 0
    replies[b"GET"] = lambda words, value: (words[1] == b"7" and break_link(replica)) or value
    code, out, err = copy(replica, ours, "--verify", "--prefix", "7")
    assert (code, out, "link to its master is down" in err) == (1, b"", True)


def test_a_dry_run_at_a_replica_does_not_approve_commands_that_only_its_master_has_seen(replica, old, ours, copy):
    with client(old) as master:
        master.rpoplpush("jobs", "running")
    code, out, err = copy(replica, ours, "--dry-run")
    assert (code, b"100 supported" in out) == (1, True)
    assert "commands were not checked: the source is a replica" in err


@pytest.mark.parametrize(("version", "is_asked"), [(b"7.0.15", False), (b"7.2.0", True), (b"10.0.0", True)])
def test_a_source_that_can_leave_the_order_of_eviction_alone_is_asked_to(
    version, is_asked, old, ours, copy, *, replies
):
    asked = []
    replies[b"INFO"] = lambda _words, text: re.sub(rb"(redis_version:)\S+", rb"\g<1>" + version, text)
    replies[b"CLIENT"] = lambda words, reply: asked.append(list(words)) or reply
    assert copy(old, ours)[0] == 0
    assert asked == [[b"CLIENT", b"NO-TOUCH", b"ON"]] * is_asked


@pytest.fixture
def replies(monkeypatch):
    """Map the name of a command to a function of its words and its real reply, to imitate another server."""
    changes, exchange = {}, RespConnection.exchange

    def changed(connection, *commands):
        pairs = zip(commands, exchange(connection, *commands), strict=True)
        return [changes[words[0]](words, reply) if words[0] in changes else reply for words, reply in pairs]

    monkeypatch.setattr(RespConnection, "exchange", changed)
    return changes


def test_a_sentinel_of_valkey_is_recognised(old, ours, copy, replies):
    replies[b"INFO"] = lambda _words, text: text.replace(b"redis_mode:standalone", b"server_mode:sentinel")
    assert "is a Sentinel" in refused(copy(old, ours), 1)


def test_two_users_of_a_proxy_may_have_different_keys(old, copy, replies):
    replies[b"INFO"] = lambda _words, text: text.replace(b"run_id:", b"hidden:")
    assert copy(old, user_url(old, "+@all"))[0] == 0


@pytest.mark.parametrize("command", [b"HPTTL", b"HTTL", None])
def test_the_expiry_of_fields_is_found_with_whichever_command_the_source_has(old, ours, copy, replies, command):
    with client(old) as source:
        source.hset("lasting", "field", 1)
        source.hset("expiring", "field", 1)
    replies[b"INFO"] = lambda _words, text: text.replace(b"redis_version:", b"redis_version:7.4.0\r\nreal:")
    for name in (b"HPTTL", b"HTTL"):
        replies[name] = lambda _words, _reply: ErrorReply("ERR unknown command")
    replies[command] = lambda words, _reply: [5 if words[1] == b"expiring" else -1]
    code, _, err = copy(old, ours)
    if command:
        assert (code, set(dump(ours)), "hashes whose fields expire" in err) == (1, {b"lasting"}, True)
    else:
        assert (code, dump(ours), err.count("TTLs of single fields")) == (0, dump(old), 1)


def test_a_ttl_beyond_that_of_http_is_kept_or_named(ports, old, ours, copy, lone_node):
    with client(old) as source, client(ours) as target:
        source.set("key", "value", ex=20 * YEAR_S)
        assert copy(old, ports[3])[::2] == (0, "")
        assert 19 * YEAR_S < target.ttl("key") <= 20 * YEAR_S
    assert "ten years" in refused(copy(old, lone_node.http), 0)


@pytest.fixture(params=[True, False], ids=["to a primary", "to a new node"])
def half_moved(request, tmp_path):
    """Yield the ports of a Redis Cluster, a client, and a function that moves keys of the half-moved slot of `{a}`."""
    slot = key_slot(b"a")
    with contextlib.ExitStack() as stack:
        nodes, buses = [], [free_port(), free_port()]
        for bus in buses:
            flags = ("--cluster-enabled", "yes", "--cluster-port", bus, "--cluster-config-file", f"{bus}.conf")
            port = stack.enter_context(redis_server(tmp_path, *flags, "--cluster-node-timeout", 600_000))
            nodes.append((port, stack.enter_context(client(port))))
        (owner_port, owner), (importer_port, importer) = nodes
        owner.execute_command("CLUSTER", "ADDSLOTSRANGE", 8000 if request.param else 0, 16383)
        if request.param:
            importer.execute_command("CLUSTER", "ADDSLOTSRANGE", 0, 7999)
        owner.execute_command("CLUSTER", "MEET", "127.0.0.1", importer_port, buses[1])
        ids = [node.execute_command("CLUSTER", "MYID") for _, node in nodes]
        block_until(lambda: all(node.cluster("info")["cluster_state"] == "ok" for _, node in nodes))
        block_until(lambda: all(name in node.execute_command("CLUSTER", "NODES") for _, node in nodes for name in ids))
        cluster = stack.enter_context(redis.RedisCluster("127.0.0.1", owner_port))

        def move(*keys):
            importer.execute_command("CLUSTER", "SETSLOT", slot, "IMPORTING", ids[0])
            owner.execute_command("CLUSTER", "SETSLOT", slot, "MIGRATING", ids[1])
            owner.execute_command("MIGRATE", "127.0.0.1", importer_port, "", 0, 60_000, "KEYS", *keys)

        yield (owner_port, importer_port), cluster, move


def fill_slot(connection, size=0):
    """Put two keys of each type into one slot. Return one of each."""
    for place in ("moved", "staying"):
        connection.set(f"{{a}} {place} string", size)
        for kind in ADDERS:
            add(connection, kind, f"{{a}} {place} {kind}", range(5), size)
    return [f"{{a}} moved {kind}" for kind in ("string", *ADDERS)]


@pytest.mark.nightly
def test_a_half_moved_slot_of_the_source_is_copied_whole(half_moved, ours, copy, between_pages, monkeypatch):
    (port, *peers), cluster, move = half_moved
    fill(cluster)
    for key in ("{a} paged", "{a} moving"):
        add(cluster, "set", key, range(600), size=70)
    moved = fill_slot(cluster)
    expected = contents(cluster)
    move("{a} paged", *moved)
    monkeypatch.setattr(sys.modules["zephyr.cli.copying.redis_source"], "AT_ONCE_MEMBERS_MAX", 100)
    for url in (port, user_url(port, "+@all", "-@dangerous", peers=peers)):
        code, out, err = copy(url, ours, "--overwrite")
        assert (code, out.split()[0], err, dump(ours)) == (0, b"%d" % len(expected), "", expected)
    assert copy(port, ours, "--verify")[1].startswith(b"%d equal, 0 missing" % len(expected))
    assert copy(ours, port, "--verify")[0] == 0
    assert b"keys: %d supported" % len(expected) in copy(port, ours, "--dry-run")[1]
    between_pages(lambda _scratch: move("{a} moving"))
    assert copy(port, ours, "--overwrite", "--prefix", "{a} moving")[0] == 0
    assert dump(ours) == expected
    url = user_url(port, "+@all", "-cluster|nodes", peers=peers)
    assert "CLUSTER NODES" in refused(copy(url, ours, "--prefix", "lasting"), 0)


@pytest.mark.nightly(but=["to a new node"])
def test_a_half_moved_slot_of_the_target_takes_keys(half_moved, old, back, copy, between_pages, *, monkeypatch):
    (port, _), cluster, move = half_moved
    move(*fill_slot(cluster))
    with client(old) as source:
        fill_slot(source, size=1)
        source.sadd("{a} new", 1)
        assert copy(old, port)[1].startswith(b"1 copied (1 bytes), 10 already there")
        assert copy(old, port, "--overwrite")[0] == copy(port, back)[0] == 0
        assert dump(back) == dump(old)
        add(source, "set", "{a} paged", range(600), size=70)
    monkeypatch.setattr(sys.modules["zephyr.cli.copy"], "WAIT_MAX_S", 0)
    code, out, err = copy(old, port, "--overwrite", "-o", "json")
    assert (code, json.loads(out)["copied"], "the key's slot is being migrated" in err) == (1, 11, True)
