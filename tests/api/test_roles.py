"""Tokens and roles at the HTTP port."""

import base64
import contextlib
import json

import pytest
from aiohttp import web
from structlog.testing import capture_logs

from tests.support.api.http_server import a_lonely_node, reloading, serving, stored, until
from tests.support.clients.client_secrets import ANY_SECRET, SECRETS, WRONG, ClientSecrets, bearer
from zephyr.api.admin.pages import AdminEndpoints
from zephyr.api.errors import RefusedError
from zephyr.api.http import openapi
from zephyr.api.http.roles import ROUTE_ROLES
from zephyr.api.keyspace import Selection, count_keys
from zephyr.api.scan import BEGINNING, ClientScan
from zephyr.config import parse_setting
from zephyr.protocol.model import ReadRequest, ScanRequest

RANKS = ["none", *SECRETS]


@pytest.fixture
def files(tmp_path):
    return ClientSecrets(tmp_path)


@contextlib.asynccontextmanager
async def locked(files):
    async with serving(real_node=a_lonely_node(), tokens=str(files.tokens)) as served, reloading(served):
        yield served


def basic(user, password):
    return "Basic " + base64.b64encode(f"{user}:{password}".encode()).decode()


def documented_role(method, route):
    """The rules of docs/security.md, written independently of the node's table."""
    if route in ("/healthz", "/readyz"):
        return "none"
    if method in ("GET", "HEAD") or route == "/batch":
        of_keys = ("/scan", "/changes", "/batch", "/debug/hotkeys", "/debug/keys", "/debug/value", "/debug/prefixes")
        return "read" if "{key}" in route or route in of_keys else "monitor"
    return "write" if route.startswith("/kv/") else "admin"


@pytest.mark.smoke
async def test_every_route_admits_exactly_its_roles_and_shows_no_secret(files):
    async with locked(files) as served:
        paths = openapi.document(served.api.commands.settings)["paths"]
        routes = {(method.upper(), path) for path, item in paths.items() for method in item.keys() - {"parameters"}}
        routes |= {(route.method, route.resource.canonical) for route in served.api.pages.application.router.routes()}
        assert routes > set(ROUTE_ROLES)
        # The strongest comes first, so that a connection that remembered it would fail the test.
        senders = [(role, bearer(role)) for role in reversed(SECRETS)]
        senders[1:1] = [("none", {}), senders[0], ("none", {"Authorization": f"Bearer {WRONG}"})]
        client = await served.connect()
        for method, route in sorted(routes):
            needed = documented_role(method, route)
            if route in paths:
                assert paths[route][method.lower()]["x-role"] == needed
            target = route.format(key="k", id="n9") + ("?prefix=p" if route == "/kv/" else "")
            for role, headers in (sender for sender in senders for _ in range(2)):
                before = len(served.node.asked), len(served.node.dispatched)
                if (method, route) == ("GET", "/debug/events") and role != "none":
                    await follow(served, role)  # A stream is the last response of its connection.
                    continue
                answer = await client.ask(method, target, b"[]" if route == "/batch" else None, **headers)
                assert ANY_SECRET not in repr(answer)
                if RANKS.index(role) >= RANKS.index(needed):
                    assert answer.status not in (401, 403, 500), (method, route, role)
                else:
                    assert answer.status == (401 if role == "none" else 403), (method, route, role)
                    assert before == (len(served.node.asked), len(served.node.dispatched))


async def follow(served, role):
    client = await served.connect()
    client.send(f"GET /debug/events HTTP/1.1\r\nHost: h\r\nAuthorization: Bearer {SECRETS[role]}\r\n\r\n".encode())
    assert (await client.answer("HEAD")).status == 200
    return client


async def test_a_route_without_a_role_is_refused_even_for_admin(files, monkeypatch):
    async def start(pages, start=AdminEndpoints.start):
        pages.application.add_routes([web.get("/debug/new", pages._alive)])
        await start(pages)

    monkeypatch.setattr(AdminEndpoints, "start", start)
    async with locked(files) as served:
        assert (await (await served.connect()).ask("GET", "/debug/new", **bearer("admin"))).problem == "forbidden"


async def test_no_spelling_of_a_path_avoids_its_role(files):
    targets = (
        "/healthz/../debug/hotkeys", "/debug/%68otkeys", "//debug/hotkeys", "/debug/page/../hotkeys",
        "/debug/certificate/..%2Fhotkeys", "http://h/debug/hotkeys", "/debug/hotkeys?/healthz", "/%6Bv/k", "/nothing",
    )  # fmt: skip
    async with locked(files) as served:
        client = await served.connect()
        for target in targets:
            assert (await client.ask("GET", target)).status == 401, target
            assert (await client.ask("GET", target, **bearer("monitor"))).status in (403, 404), target


async def test_a_secret_is_accepted_as_bearer_or_basic_and_in_no_other_way(files):
    secret = SECRETS["read"]
    good = [f"bearer  {secret}", basic("read-app", secret), basic("", secret).rstrip("="), basic(secret, "")]
    bad = [
        "", secret, "Bearer", f"Bearer {secret[:-1]}", f"Bearer {secret}x", f"Bearer {secret.upper()}", "Bearer é",
        f"Digest {secret}", f"Basic {secret}", "Basic A", basic("read-app", ""), f"Bearer {secret}, Bearer {secret}",
    ]  # fmt: skip
    async with locked(files) as served:
        client = await served.connect()
        for accepted, refused in zip(good * 3, bad, strict=True):
            assert (await client.ask("GET", "/info", Authorization=accepted)).status == 200, accepted
            answer = await client.ask("GET", "/info", Authorization=refused)
            assert answer.problem == "unauthorized", refused
            assert answer.headers["www-authenticate"].startswith("Basic realm=")


async def test_an_open_node_ignores_tokens():
    async with serving(allowed_hosts=("h",)) as served:
        assert (await (await served.connect()).ask("PUT", "/kv/k", b"v", **bearer("read"))).status == 201


@pytest.mark.parametrize(("secret", "status"), [(WRONG, 401), (SECRETS["monitor"], 403)])
@pytest.mark.parametrize("line", ["PUT /kv/k", "POST /batch"])
async def test_a_request_is_refused_before_its_body(files, line, secret, status):
    async with locked(files) as served:
        client = await served.connect()
        head = f"Host: h\r\nAuthorization: Bearer {secret}\r\nContent-Length: 900000\r\nExpect: 100-continue"
        client.send(f"{line} HTTP/1.1\r\n{head}\r\n\r\n".encode())
        assert (await client.answer()).status == status


async def test_refused_requests_with_unfinished_bodies_do_not_keep_clients_out(files):
    async with serving(tokens=str(files.tokens), connections_max=1) as served, reloading(served):
        stranger = await served.connect()
        stranger.send(b"PUT /kv/k HTTP/1.1\r\nHost: h\r\nContent-Length: 100\r\n\r\n")
        assert (await stranger.answer()).status == 401
        assert (await (await served.connect()).ask("PUT", "/kv/k", b"v", **bearer("write"))).status == 201


async def test_each_operation_of_a_batch_needs_its_role(files):
    rows = [{"op": "put", "key": "k", "text": "new"}, {"op": "delete", "key": "k"}, {"op": "get", "key": "k"}]
    async with locked(files) as served:
        stored(served, b"k", 3)
        answer = await (await served.connect()).ask("POST", "/batch", json.dumps(rows).encode(), **bearer("read"))
    assert [(row["status"], row["value"]) for row in json.loads(answer.body)] == [(403, None)] * 2 + [(200, "AAAA")]


async def test_the_command_layer_checks_roles_without_any_front_end(files):
    async with locked(files) as served:
        commands = served.api.commands
        caller = commands.admission.new_caller(commands.access.find(SECRETS["monitor"].encode()))
        for command in (
            lambda: commands.outcome(caller, ReadRequest(b"k")),
            lambda: commands.scan(caller, ClientScan(ScanRequest(b"", 10, BEGINNING), 60)),
            lambda: count_keys(commands, caller, Selection(0)),
            lambda: commands.flush(caller, b"", 1),
        ):
            with pytest.raises(RefusedError, match="needs the role"):
                await command()


async def test_monitor_sees_no_key_names(files):
    async with locked(files) as served:
        for _ in range(50):
            served.node.core.store.hot_keys.see(b"private-name", 1 << 46)
        client, shown = await served.connect(), set()
        for path in sorted({path for _, path in ROUTE_ROLES if "{" not in path} - {"/debug/events"}):
            for role in ("read", "monitor"):
                if b"private-name" in (await client.ask("GET", path, **bearer(role))).body:
                    shown.add((role, path))
    assert shown == {("read", "/info"), ("read", "/debug/cluster"), ("read", "/debug/hotkeys")}


async def test_a_changed_file_reaches_open_connections_streams_and_unfinished_requests(files):
    async with locked(files) as served:
        writer, admin, uploader = [await served.connect() for _ in range(3)]
        revoked_stream, _kept_stream = await follow(served, "write"), await follow(served, "admin")
        assert (await writer.ask("PUT", "/kv/a", b"v", **bearer("write"))).status == 201
        assert (await admin.ask("PUT", "/kv/a", b"v", **bearer("admin"))).status == 204
        head = f"Host: h\r\nAuthorization: Bearer {SECRETS['write']}\r\nContent-Length: 2"
        uploader.send(f"PUT /kv/late HTTP/1.1\r\n{head}\r\n\r\n1".encode())
        await until(served.is_reading_a_body, "the upload has begun")

        files.write_tokens(("read", SECRETS["admin"]))
        await revoked_stream.ended()
        assert len(served.api.pages.streams) == 1
        uploader.send(b"2")
        assert (await uploader.answer()).status == 401
        assert (await writer.ask("GET", "/kv/a", **bearer("write"))).status == 401
        assert (await admin.ask("PUT", "/kv/a", b"v", **bearer("admin"))).status == 403

        files.tokens.write_text(f"app {SECRETS['write']} write\n")
        await until(lambda: served.security.status("")["notices"], "the broken file is reported")
        health = (await admin.ask("GET", "/cluster/health", **bearer("admin"))).body.decode()
        assert "line 1: the role must be" in health
        assert ANY_SECRET not in health

        files.write_tokens(*SECRETS.items())
        await until(lambda: served.security.status("")["tokens"] == 4, "the tokens are back")
        assert (await uploader.ask("GET", "/kv/late", **bearer("write"))).status == 404


async def test_flushes_and_admin_commands_are_logged_and_refusals_do_not_flood_the_log(files, monkeypatch):
    monkeypatch.setattr("zephyr.api.access.DENIAL_LOG_PERIOD_S", 3600)
    async with locked(files) as served:
        client = await served.connect()
        with capture_logs() as lines:
            for role in SECRETS:
                await client.ask("DELETE", "/kv/?prefix=a%0Ab", **bearer(role))
                await client.ask("POST", "/cluster/drain/n1", **bearer(role))
        assert {line["client"] for line in lines} == {"{}:{}".format(*client.writer.get_extra_info("sockname"))}
        assert served.api.commands.access.denied["role"] == 5
    assert [(line.get("command", line["event"]), line.get("token"), line.get("prefix")) for line in lines] == [
        ("access-denied", None, None),
        ("flush", "write-app", "a%0Ab"),
        ("flush", "admin-app", "a%0Ab"),
        ("POST /cluster/drain/n1", "admin-app", None),
    ]


async def test_only_allowed_host_names_addresses_and_probes_are_served():
    names = parse_setting("allowed_hosts", "https://Cache.test:8443/, *.svc.test .corp.test")
    good = [
        "CACHE.test.:80",
        "a.b.svc.test",
        "corp.test",
        "a.corp.test",
        "localhost:1",
        "10.0.0.1",
        "[::1]:8",
        "me.test",
    ]
    bad = ["other.test", "cache.test.other.test", "xcache.test", "svc.test", "xsvc.test", "127.0.0.1.other.test"]
    async with serving(allowed_hosts=names, advertise="me.test") as served:
        client = await served.connect()
        for host in good + bad:
            for path, status in (("/info", 200 if host in good else 421), ("/healthz", 200)):
                client.send(f"GET {path} HTTP/1.1\r\nHost: {host}\r\n\r\n".encode())
                assert (await client.answer()).status == status, (host, path)
