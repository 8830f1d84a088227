"""`zephyr doctor`: its findings on this machine, with real sockets and a real etcd."""

import asyncio
import json
import re
import socket
import subprocess
import sys
from datetime import UTC, datetime, timedelta
from functools import partial

import pytest
import trustme

from tests.support.cli.scripted_node import server_tls
from tests.support.clients.client_secrets import ClientSecrets
from tests.support.real_etcd import etcdctl
from zephyr.cli import main
from zephyr.cli.doctor import _print
from zephyr.config import Settings, parse_setting, validated
from zephyr.etcd.registration import encode_registration
from zephyr.local.etcd import EmbeddedEtcd, free_port
from zephyr.protocol.model import Member
from zephyr.runtime.doctor import Finding, _address, examine


def settings(**values) -> Settings:
    ports = {name: f"127.0.0.1:{free_port()}" for name in ("http", "peer", "gossip")}
    return validated(Settings(**{"id": "n1", "etcd": (), "memory": 64 << 20, **ports, **values}))


async def found(check: str, *, is_running: bool = False, **values) -> list[Finding]:
    return [item for item in await examine(settings(**values), lambda: is_running) if item.check == check]


async def test_free_ports_pass_the_check():
    assert [item.result for item in await found("ports")] == ["ok"] * 3


@pytest.mark.parametrize(("is_running", "result"), [(True, "ok"), (False, "failed")])
async def test_a_taken_port_is_a_fault_unless_the_node_itself_has_it(is_running, result):
    with socket.create_server(("127.0.0.1", 0)) as other:
        port = other.getsockname()[1]
        [item] = [
            item
            for item in await found("ports", peer=f"127.0.0.1:{port}", is_running=is_running)
            if str(port) in item.found
        ]
    assert item.result == result
    assert (f"sport = :{port}" in item.advice) == (result == "failed")


async def test_an_address_that_others_cannot_reach_is_a_fault():
    # Only this check runs: the check of the seeds would dial the address.
    [item] = [item async for item in _address(settings(host="127.0.0.1", join=("192.0.2.7:7946",)))]
    assert item.result == "failed"
    assert "192.0.2.7" in item.found


async def test_an_address_that_only_the_default_route_speaks_for_gets_a_warning(monkeypatch):
    monkeypatch.setattr("zephyr.system.addresses._leading_host", lambda *_: "10.0.2.15")
    monkeypatch.setattr("zephyr.system.addresses._network_hosts", lambda: {"10.0.2.15", "10.0.0.1"})
    [item] = [item async for item in _address(settings(peer="0.0.0.0:7846", etcd=("127.0.1.1:2379",)))]
    assert (item.result, "also has 10.0.0.1" in item.found, "--advertise" in item.advice) == ("warning", True, True)


async def test_addresses_of_different_etcd_clusters_are_a_fault():
    both = EmbeddedEtcd(), EmbeddedEtcd()
    try:
        await asyncio.gather(*(etcd.start() for etcd in both))
        items = await found("etcd", etcd=tuple(etcd.endpoint for etcd in both))
    finally:
        await asyncio.gather(*(etcd.close() for etcd in both))
    assert [item.result for item in items] == ["ok", "ok", "failed"]


async def test_etcd_is_asked_for_a_lease():
    etcd = EmbeddedEtcd()
    await etcd.start()
    try:
        absent = f"127.0.0.1:{free_port()}"
        one, other = await found("etcd", etcd=(etcd.endpoint, absent))
    finally:
        await etcd.close()
    assert (one.result, other.result) == ("ok", "failed")
    assert absent in other.found


@pytest.mark.parametrize("is_running", [True, False])
async def test_a_registered_member_of_the_first_release_is_a_fault_if_its_port_is_open(is_running):
    """Later releases answer by gossip, which tests/end_to_end/upgrades/test_old_clusters.py covers."""
    etcd = EmbeddedEtcd()
    await etcd.start()
    try:
        async with await asyncio.start_server(lambda _, writer: writer.close(), "127.0.0.1", 0) as server:
            gossip = f"127.0.0.1:{server.sockets[0].getsockname()[1] if is_running else free_port()}"
            member = Member("n2", "127.0.0.1:1", gossip, "127.0.0.1:2", 1, protocol=(3, 4))
            await etcdctl(etcd, "put", "/zephyrcache/members/n2", encode_registration(member, (3, 64)).decode())
            findings = await found("upgrade", etcd=(etcd.endpoint,))
            assert await found("upgrade", etcd=(etcd.endpoint,), id="n2") == [], "it stops before the new node starts"
    finally:
        await etcd.close()
    said = [(item.result, "n2" in item.found, "upgrade finish" in item.advice) for item in findings]
    assert said == [("failed", True, True)] * is_running


async def test_an_id_that_is_registered_at_another_address_gets_a_warning():
    etcd, place = EmbeddedEtcd(), f"127.0.0.1:{free_port()}"
    await etcd.start()
    try:
        registration = encode_registration(Member("n1", "127.0.0.1:1", place, "127.0.0.1:2", 1), (3, 64))
        await etcdctl(etcd, "put", "/zephyrcache/members/n1", registration.decode())
        await etcdctl(etcd, "put", "/zephyrcache/members/n2", "no registration")
        check = partial(found, "id", etcd=(etcd.endpoint,))
        [item] = await check()
        assert (item.result, place in item.found, "another --id" in item.advice) == ("warning", True, True)
        assert await check(gossip=place) == await check(is_running=True) == []
        assert await check(id="n2") == await check(id="n3") == await check(cluster="other") == []
    finally:
        await etcd.close()


@pytest.mark.smoke
async def test_the_advice_for_an_unreachable_etcd_says_how_to_run_without_one():
    [item] = await found("etcd", etcd=(f"127.0.0.1:{free_port()}",))
    assert "--etcd none" in item.advice


async def test_seeds_are_looked_up_and_tried():
    with socket.create_server(("127.0.0.1", 0)) as node:
        seeds = (f"127.0.0.1:{node.getsockname()[1]}", f"127.0.0.1:{free_port()}", "nowhere.invalid:7946")
        assert [item.result for item in await found("seeds", join=seeds)] == ["ok", "warning", "failed"]


async def test_memory_that_the_advice_names_passes_the_check():
    [item] = await found("memory", memory=1 << 40)
    assert item.result == "failed"
    advised = re.search(r"\d+MiB", item.advice)[0]
    [item] = await found("memory", memory=parse_setting("memory", advised))
    assert item.result == "ok"


@pytest.mark.smoke
def test_the_exit_code_shows_scripts_that_a_check_failed(capfd):
    ports = [f"--{name}=127.0.0.1:{free_port()}" for name in ("http", "peer", "gossip")]
    assert main(["doctor", "-o", "json", "--etcd", "none", "--memory", "64MiB", *ports]) == 0
    assert all(item["result"] != "failed" for item in json.loads(capfd.readouterr().out))
    assert main(["doctor", "--etcd", "none", "--memory", "1000GiB", *ports]) == 5


@pytest.mark.parametrize(("is_compiled", "result"), [(True, "ok"), (False, "warning")])
async def test_an_interpreted_node_is_advised_to_compile(is_compiled, result, monkeypatch):
    monkeypatch.setattr("zephyr.runtime.doctor.IS_COMPILED", is_compiled)
    [item] = await found("build")
    assert (item.result, "ZEPHYRCACHE_COMPILED=1" in item.advice) == (result, not is_compiled)


async def test_a_missing_lua_matters_only_to_a_node_that_would_run_scripts(monkeypatch):
    monkeypatch.setattr("zephyr.runtime.doctor.HAS_LUA", False)
    redis = f"127.0.0.1:{free_port()}"
    assert ["lupa" in item.advice for item in await found("scripts", redis=redis)] == [True]
    assert await found("scripts") == await found("scripts", redis=redis, redis_scripts="off") == []


def test_in_a_terminal_nothing_is_wider_than_80_characters(capfd):
    _print([Finding("memory", "failed", "what was found " * 20, "what is to be done " * 20)], 80)
    assert max(map(len, capfd.readouterr().out.splitlines())) <= 80


@pytest.mark.parametrize(("content", "result"), [(None, "failed"), ("junk", "failed"), ("A" * 43 + "=", "ok")])
async def test_the_keyring_is_read(content, result, tmp_path):
    if content:
        (tmp_path / "keys").write_text(content)
    assert [item.result for item in await found("keyring", gossip_keyring=str(tmp_path / "keys"))] == [result]


async def test_the_advice_mentions_tls_when_it_meets_a_plain_etcd():
    etcd = EmbeddedEtcd()
    await etcd.start()
    try:
        [item] = await found("etcd", etcd=(f"https://{etcd.endpoint}",))
    finally:
        await etcd.close()
    assert "TLS" in item.advice


@pytest.mark.smoke
async def test_tokens_and_certificates_are_read_and_an_open_node_is_named(tmp_path):
    files = ClientSecrets(tmp_path)

    async def results(**values):
        findings = await examine(settings(http=f"0.0.0.0:{free_port()}", advertise="127.0.0.1", **values), bool)
        return {item.check: item.result for item in findings if item.check in ("tokens", "tls", "security")}

    assert await results() == {"security": "failed"}
    assert await results(open="on") == {"security": "warning"}
    assert await results(tokens=str(files.tokens), **files.tls_settings) == {"tokens": "ok", "tls": "ok"}
    files.renew(not_after=datetime(2001, 1, 1, tzinfo=UTC))
    assert await results(tokens=str(files.key), **files.tls_settings) == {"tokens": "failed", "tls": "failed"}


async def test_the_state_folder_is_tried_but_not_created(tmp_path, monkeypatch):
    async def results(folder, **values):
        return [(item.result, item.found.split()[-1]) for item in await found("state", state_dir=str(folder), **values)]

    monkeypatch.setattr("zephyr.runtime.doctor.is_in_memory", lambda _folder: False)
    assert await found("state") == []
    assert await results(tmp_path / "new/state") == [("ok", "MiB")]
    assert await results(tmp_path, memory=1 << 60) == [("warning", "MiB")]
    assert not list(tmp_path.iterdir())
    (tmp_path / "file").touch()
    assert await results(tmp_path / "file/state") == [("failed", "directory")]
    monkeypatch.setattr("zephyr.runtime.doctor.is_in_memory", lambda _folder: True)
    assert await results(tmp_path) == [("warning", "memory")]


async def test_the_advice_mentions_tls_when_a_plain_node_meets_an_etcd_with_tls(tmp_path):
    server = await asyncio.start_server(lambda *_: None, "127.0.0.1", 0, ssl=server_tls(tmp_path)[0])
    async with server:
        [item] = await found("etcd", etcd=(f"127.0.0.1:{server.sockets[0].getsockname()[1]}",))
    assert "set --etcd-ca" in item.advice


@pytest.mark.parametrize(("days", "result"), [(100, "ok"), (3, "warning"), (-1, "failed")])
async def test_the_end_of_etcds_certificate_is_shown(tmp_path, days, result):
    authority, ends = trustme.CA(), datetime.now(UTC) + timedelta(days)
    ca, own, client = (str(tmp_path / name) for name in ("ca", "own", "client"))
    authority.cert_pem.write_to_path(ca)
    authority.issue_cert("127.0.0.1", not_after=ends).private_key_and_cert_chain_pem.write_to_path(own)
    authority.issue_cert("node").private_key_and_cert_chain_pem.write_to_path(client)
    flags = f"--cert-file={own}", f"--key-file={own}", f"--trusted-ca-file={ca}", "--client-cert-auth"
    etcd = EmbeddedEtcd(scheme="https", arguments=flags)
    await etcd.start()
    try:
        # With TLS, `start` returns before etcd has a leader.
        await etcdctl(etcd, "--insecure-skip-tls-verify", f"--cert={client}", f"--key={client}", "get", "key")
        [item] = await found("etcd", etcd=(etcd.endpoint,), etcd_ca=ca, etcd_cert=client, etcd_key=client)
    finally:
        await etcd.close()
    assert (item.result, item.found[-20:]) == (result, f"{ends:%F %H:%M} UTC"), item.found
    assert item.advice.lower().startswith("renew") == (result != "ok")


async def test_an_etcd_that_grants_leases_but_demands_a_password_for_keys_fails():
    etcd = EmbeddedEtcd(arguments=("--bcrypt-cost", "4"))
    await etcd.start()
    try:
        for words in ("user add root:secret", "user grant-role root root", "auth enable"):
            await etcdctl(etcd, *words.split())
        [item] = await found("etcd", etcd=(etcd.endpoint,))
    finally:
        await etcd.close()
    assert (item.result, "--etcd-password" in item.advice) == ("failed", True)


async def test_the_log_of_the_etcd_client_stays_out_of_the_json():
    etcd = EmbeddedEtcd()
    await etcd.start()
    try:
        alias = etcd.endpoint.replace("127.0.0.1", "localhost")  # The client logs the address that it learns.
        ports = [f"--{name}={free_port()}" for name in ("http", "peer", "gossip")]
        command = [sys.executable, "-m", "zephyr", "doctor", "--output=json", f"--etcd={alias}", *ports]
        done = await asyncio.to_thread(subprocess.run, command, capture_output=True, text=True, check=False)
    finally:
        await etcd.close()
    assert [item["result"] for item in json.loads(done.stdout) if item["check"] == "etcd"] == ["ok"]
