"""`zephyr health`."""

import pytest

from tests.support.api.complete import complete
from tests.support.cli.scripted_node import refused, run
from tests.support.clients.client_secrets import ClientSecrets
from tests.support.processes import lone_process
from tests.support.waiting import block_until
from zephyr.cli import main
from zephyr.client import Client
from zephyr.documents.cluster import Health


def well(owners=3, **fields):
    """Return `/cluster/health` of a healthy cluster, except for these fields."""
    healthy = {"healthy": True, "ring": {"epoch": "7", "owners": owners}, "replicas": min(3, owners)}
    return complete(healthy | fields, Health)


@pytest.fixture
def first_process(monkeypatch, tmp_path):
    """Return a function that sets the command line of the first process of this container."""
    path = tmp_path / "cmdline"
    monkeypatch.setattr("zephyr.cli.health.FIRST_PROCESS", path)
    return lambda *words: path.write_text("".join(f"{word}\0" for word in words))


@pytest.mark.parametrize("host", ["127.0.0.1", "localhost", "0.0.0.0", "[::]"])
def test_the_health_command_finds_a_node_at_any_address_it_listens_on(host, node, first_process, capfdbinary):
    node.will_answer(200, b"ok\n")
    assert run(capfdbinary, "health", "--http", f"{host}:{node.server.server_port}") == (0, b"ok\n", "")
    assert node.requests[0][:2] == ("GET", "/healthz")


@pytest.mark.parametrize("source", ["ZEPHYR_HTTP", "ZEPHYR_CONFIG"])
def test_a_node_with_settings_from_elsewhere_is_found_by_them(source, node, first_process, monkeypatch, tmp_path):
    path = tmp_path / "node.toml"
    path.write_text(f"http = {node.server.server_port}")
    monkeypatch.setenv(source, {"ZEPHYR_HTTP": node.address, "ZEPHYR_CONFIG": str(path)}[source])
    node.will_answer(200)
    assert main(["health"]) == 0


def test_the_node_of_a_container_is_found_by_its_own_flags(node, first_process):
    flags = ("--id", "n1", "--http", node.address)
    first_process("/sbin/docker-init", "--", "/opt/zephyr/bin/python", "/opt/zephyr/bin/zephyr", "node", *flags)
    node.will_answer(200)
    assert main(["health"]) == 0


def test_a_node_that_is_not_ready_is_exit_code_1_with_its_reason(node, first_process, capfdbinary):
    node.will_answer(503, {"detail": "not in the ring yet"})
    line = refused(run(capfdbinary, "health", "--ready", "--http", str(node.server.server_port)), 1)
    assert line == "zephyr: not in the ring yet\n"
    assert node.requests[0][:2] == ("GET", "/readyz")


def test_a_node_that_does_not_answer_is_exit_code_1(nobody, first_process, capfdbinary):
    first_process("/sbin/init")
    refused(run(capfdbinary, "health", "--http", nobody.removeprefix("http://")), 1)


@pytest.mark.parametrize(("flags", "timeout_s"), [((), 2), (("--timeout", "45s"), 45)])
@pytest.mark.parametrize("target", ["--url", "--http"])
def test_each_request_gets_the_timeout(node, first_process, monkeypatch, *, target, flags, timeout_s):
    timeouts, create = [], Client.__init__

    def record(client, urls, **options):
        timeouts.append(options["timeout"])
        create(client, urls, **options)

    monkeypatch.setattr(Client, "__init__", record)
    node.will_answer(200)
    node.will_answer(200, well())
    assert main(["health", "--ready", "--cluster", target, node.address, *flags]) == 0
    assert set(timeouts) == {timeout_s}


def test_the_health_of_the_cluster_is_exit_code_0_or_1(node, first_process, capfdbinary):
    port = str(node.server.server_port)
    node.will_answer(200, well())
    node.will_answer(200, well(healthy=False, problems=["n3 still has 40 slots to copy"]))
    result = run(capfdbinary, "health", "--cluster", "--http", port)
    assert result == (0, b"healthy: ring 7 has 3 owners, and all data is fully replicated\n", "")
    code, out, err = run(capfdbinary, "health", "--http", port, "--cluster")
    assert (code, out) == (1, b"n3 still has 40 slots to copy\n")
    assert err == "zephyr: the cluster is not healthy\n"
    assert [request[1] for request in node.requests] == ["/cluster/health"] * 2


def test_any_node_that_answers_reports_the_health_of_the_cluster(node, nobody, first_process, monkeypatch, capfdbinary):
    node.will_answer(200, well())
    node.will_answer(200, well())
    assert run(capfdbinary, "health", "--cluster", "--url", f"{nobody},{node.url}")[0] == 0
    monkeypatch.setenv("ZEPHYR_URL", f"{nobody},{node.url}")
    assert run(capfdbinary, "health", "--cluster")[0] == 0


def test_the_check_of_a_container_asks_its_own_node_whatever_zephyr_url_names(node, nobody, first_process, monkeypatch):
    monkeypatch.setenv("ZEPHYR_URL", nobody)
    monkeypatch.setenv("ZEPHYR_HTTP", node.address)
    node.will_answer(200)
    assert main(["health"]) == 0


def test_a_cluster_with_a_name_is_the_nodes_own_setting(node, first_process, capfdbinary):
    node.will_answer(200, b"ok\n")
    assert run(capfdbinary, "health", "--cluster", "prod", "--http", str(node.server.server_port))[0] == 0
    assert node.requests[0][1] == "/healthz"


def test_too_few_owners_are_not_called_fully_replicated(node, capfdbinary):
    node.will_answer(200, well(2, notices=["few"], replicas=3))
    result = run(capfdbinary, "health", "--cluster", "--url", node.url)
    assert result == (0, b"note: few\nhealthy: ring 7 has 2 owners, too few for 3 copies of each key\n", "")


def test_a_node_without_a_diagnosis_gets_the_release_that_is_needed(node, capfdbinary):
    node.will_answer(200, {"healthy": True, "problems": [], "ring": {"epoch": "7", "owners": 3}})
    code, out, err = run(capfdbinary, "health", "--cluster", "--url", node.url)
    assert (code, out, "release 0.10 or later" in err) == (1, b"", True)


@pytest.mark.smoke
def test_a_finding_is_printed_as_text_and_leaves_the_exit_code_alone_but_is_not_called_healthy(node, capfdbinary):
    found = {"code": "partition", "severity": "warning", "summary": "n\x1b5", "evidence": ["Seen."], "past": False}
    found |= {"impact": "Felt.", "next_step": "Repair.", "runbook": "findings"}
    node.will_answer(200, well(findings=[found, {**found, "past": True}], notices=[found["summary"]]))
    assert run(capfdbinary, "health", "--cluster", "--url", node.url) == (
        0,
        b"note: n\\x1b5\nin sync: ring 7 has 3 owners, and all data is fully replicated\n",
        (
            "warning: n\\x1b5 [partition]\n  Seen.\n  Felt.\n  Next: Repair.\n"
            '  See docs/runbook.md#findings, or "Runbook" on /debug\n'
        ),
    )


@pytest.mark.parametrize("code", ["node-silent", "node-exited", "data-loss"])
def test_a_healed_cluster_still_names_its_dead_member(node, capfdbinary, code):
    found = {"code": code, "severity": "info", "summary": "n\x1b5 is gone", "past": True, "since_unix_ms": 1000}
    found["returned"] = ["n5"] * (code == "data-loss")
    node.will_answer(200, well(4, findings=[found]))
    assert run(capfdbinary, "health", "--cluster", "--url", node.url) == (
        0,
        b"healthy: ring 7 has 4 owners, and all data is fully replicated\n",
        f"earlier: n\\x1b5 is gone [{code}] 1970-01-01T00:00:01.000Z\n",
    )


def test_nodes_that_are_down_lead_as_on_the_page_and_leave_the_exit_code_alone(node, capfdbinary):
    found = {"code": "node-exited", "severity": "info", "summary": "n5 died", "past": True, "since_unix_ms": None}
    found |= {"present": True, "still_down": True}
    lead = found | {"code": "nodes-down", "summary": "Healed, but", "evidence": [], "impact": "Felt."}
    lead |= {"next_step": "Start it.", "runbook": "nodes-down"}
    node.will_answer(200, well(1, findings=[found], lead=lead))
    code, out, err = run(capfdbinary, "health", "--cluster", "--url", node.url)
    assert (code, out) == (0, b"in sync: ring 7 has 1 owner, and all data is fully replicated\n")
    assert err.startswith("degraded: Healed, but [nodes-down]\n  Felt.\n  Next: Start it.\n")
    assert "\ndown: n5 died [node-exited]" in err


@pytest.mark.parametrize("has_url", [False, True])
def test_an_error_says_when_the_variable_was_ignored(nobody, first_process, capfdbinary, monkeypatch, has_url):
    monkeypatch.setenv("ZEPHYR_URL", nobody)
    where = ("--url", nobody) if has_url else ("--http", nobody.removeprefix("http://"))
    code, _, err = run(capfdbinary, "health", *where)
    assert (code, "ignores ZEPHYR_URL" in err) == (1, not has_url)


def test_a_cluster_that_left_copies_out_does_not_claim_that_all_are_made(node, first_process, capfdbinary):
    node.will_answer(200, well(copies_left_out=9))
    result = run(capfdbinary, "health", "--cluster", "--http", str(node.server.server_port))
    assert result == (0, b"healthy: ring 7 has 3 owners, but 9 copies were left out for lack of memory\n", "")


@pytest.mark.nightly
def test_a_node_with_tls_is_healthy_without_its_flags(first_process, capfdbinary, tmp_path):
    with lone_process.node(*ClientSecrets(tmp_path).tls_flags) as process:
        block_until(lambda: run(capfdbinary, "health", "--ready", "--http", process.http)[0] == 0)
        assert "the node's flags" in refused(run(capfdbinary, "health", "--cluster", "--http", process.http), 1)
