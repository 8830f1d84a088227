"""A real `zephyr node` with tokens and TLS: its processes, and the commands that run beside it."""

import json
import signal

import pytest

from tests.support.clients.client_secrets import ANY_SECRET, SECRETS, ClientSecrets
from tests.support.processes.lone_process import node
from tests.support.waiting import WAIT_MAX_S, block_until
from zephyr.cli import main
from zephyr.client import Client
from zephyr.config import parse_address


def test_a_node_with_tokens_and_tls_answers_only_a_client_with_a_token(tmp_path):
    files = ClientSecrets(tmp_path, "cache.test")
    files.context.check_hostname = False
    locks = [*files.token_flags, *files.tls_flags]
    with node(*locks) as process:
        block_until(lambda: main(["health", "--ready", "--etcd", "none", "--http", process.http, *locks]) == 0)
        for token, status in (("", 401), (SECRETS["read"], 404)):
            with Client(f"https://{process.http}", token=token, ca=files.context) as client:
                assert client.request("GET", "/kv/absent").status == status


@pytest.mark.nightly
def test_all_processes_are_locked_and_local_commands_need_no_credentials(tmp_path, capsys):
    files = ClientSecrets(tmp_path, "cache.test")  # As usual, the certificate does not name loopback.
    files.context.check_hostname = False
    locks = [*files.token_flags, *files.tls_flags, "--allowed-hosts", "cache.test"]
    with node("--processes", "2", "--log-level", "error", "--log-format", "json", *locks) as machine:
        flags, (host, port) = ["--etcd", "none", "--http", machine.http, *locks], parse_address(machine.http)

        def statuses(role, method="GET", path="/openapi.json"):
            found = set()
            for offset in range(3):  # The shared port, and that of each process.
                with Client(f"https://{host}:{port + offset}", token=SECRETS.get(role, ""), ca=files.context) as client:
                    found.add(client.request(method, path).status)
            return found

        def is_healthy():
            return main(["health", "--cluster", *flags]) == 0 and "2 owners" in capsys.readouterr().out

        block_until(is_healthy, "both processes serve")
        assert (statuses("nobody"), statuses("read")) == ({401}, {200})
        assert statuses("admin", "POST", "/cluster/upgrade") == {202}
        main(["doctor", "-o", "json", *flags, "--peer", "0", "--gossip", "0"])
        assert "is used by the node that runs here" in capsys.readouterr().out

        files.write_tokens(("admin", SECRETS["admin"]))
        machine.send_signal(signal.SIGHUP)
        block_until(lambda: statuses("read") == {401}, "both processes have revoked the token")

        files.cert.write_bytes(files.ca.issue_cert("cache.test").cert_chain_pems[0].bytes())
        assert main(["health", "--cluster", *flags]) == 1, "no token goes to a server with another certificate"
        assert "CERTIFICATE_VERIFY_FAILED" in capsys.readouterr().err
        files.tokens.unlink()
        block_until(lambda: main(["health", "--ready", *flags]) == 0, "a probe does not depend on the files")
        machine.terminate()
        assert machine.wait(WAIT_MAX_S) == 0
        log = machine.log.text()
    assert [line["token"] for line in map(json.loads, log.splitlines()) if line["event"] == "audit"] == [
        "admin-app"
    ] * 3
    assert ANY_SECRET not in log


@pytest.mark.nightly
def test_a_reachable_node_warns_without_tokens_and_does_not_start_with_tokens_alone(tmp_path):
    reachable = ["--open", "--http", "0.0.0.0:0", "--peer", "0.0.0.0:0", "--advertise", "127.0.0.1"]
    with node(*reachable) as process:
        for missing in ("there is no --tokens", "there is no --gossip-keyring"):
            block_until(lambda missing=missing: missing in process.log.text(), missing)
    with node(*reachable, *ClientSecrets(tmp_path).token_flags) as process:
        assert process.wait(WAIT_MAX_S) == 64
        assert "lock it with --gossip-keyring" in process.log.text()


@pytest.mark.nightly(but=["typo"])
@pytest.mark.parametrize("mistake", ["typo", "empty"])
def test_a_removed_token_stops_working_although_the_file_is_invalid(tmp_path, mistake):
    files = ClientSecrets(tmp_path)
    with node(*files.token_flags) as process:

        def ask(role, path="/kv/absent"):
            with Client(process.http, token=SECRETS[role]) as client:
                return client.request("GET", path)

        block_until(lambda: main(["health", "--ready", "--etcd=none", "--http", process.http, *files.token_flags]) == 0)
        assert ask("write").status == 404
        files.tokens.write_text(f"a raed {SECRETS['read']}\nb admin {SECRETS['admin']}\n" if mistake == "typo" else "")
        block_until(lambda: ask("write").status == 401)
        assert (ask("read").status, ask("admin").status) == (401, 404 if mistake == "typo" else 401)
        if mistake == "typo":
            block_until(lambda: b"token-file-invalid" in ask("admin", "/cluster/health").body)
        files.write_tokens(*SECRETS.items())
        block_until(lambda: ask("write").status == 404)
