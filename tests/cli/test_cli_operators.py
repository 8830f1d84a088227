"""Commands for operators: views, admin commands, events and death certificates."""

import json
import signal
import socket
import subprocess
import sys
import threading
import time

import pytest

from tests.support.cli.documents import CERTIFICATE, EVENT, WITNESSED
from tests.support.cli.scripted_node import refused, run
from tests.support.waiting import WAIT_MAX_S

EVENT_LINE = "2023-11-14T22:13:20.123Z\tmember-dead\tn2\tgossip\tdeclared by n1"
VIEW = {"authority": "both", "digest": "00ff", "disagreements": 1}
CURVE_AND_EXIT = [
    (
        "suspicion timeout: 24 s (n2) -> 11.4 s (n1); at least 4 s, at most 24 s, 2 confirmations expected; "
        "expired after 0.25 s"
    ),
    "exit seen by n2, n1; from n1: refused a connection and no reply over UDP; suspicion timeout cut to 0.25 s",
]


def test_views_show_both_gossip_and_etcd_below_a_line_on_the_ring(node, capfdbinary):
    node.will_answer(200, WITNESSED)
    code, out, err = run(capfdbinary, "views")
    assert (code, err) == (
        0,
        "n1: authority both for 12.5 s; ring 7 has 2 owners, changed last by n1: n2 joined; etcd connected\n",
    )
    assert out.decode().splitlines() == [
        "id\tgossip\tetcd\tin ring\troutable\tverdict\treason",
        "n1\talive\tregistered\tyes\tyes\tagree\tregistered and serving",
        "n2\tdead\tregistered\tyes\tno\tgossip-first\tgossip says dead",
    ]
    assert node.requests[0][:2] == ("GET", "/debug/views")


def test_views_that_disagree_are_exit_code_5_and_as_json_the_nodes_own_document(node, capfdbinary):
    document = {**WITNESSED, "disagreements": 1, "etcd": {"state": "unreachable", "reason": "refused"}}
    node.will_answer(200, document)
    node.will_answer(200, document)
    result = run(capfdbinary, "views", "-o", "json")
    assert refused(result, 5)
    assert json.loads(result[1]) == document
    code, out, err = run(capfdbinary, "views")
    assert (code, len(out.splitlines())) == (5, 3)
    assert "etcd unreachable (refused)" in err


def test_an_eviction_is_proposed(node, capfdbinary):
    node.will_answer(202, {"member": "n2", "proposed": True})
    node.will_answer(202, {"member": "n2", "proposed": True})
    node.will_answer(404, {"detail": "a/b is not registered"})
    node.will_answer(409, {"detail": "etcd cannot be reached from here"})
    assert run(capfdbinary, "evict", "n2") == (0, b"", "the eviction of n2 is proposed\n")
    assert json.loads(run(capfdbinary, "evict", "n2", "-o", "json")[1])["proposed"] is True
    assert refused(run(capfdbinary, "evict", "a/b"), 3) == "zephyr: a/b is not registered\n"
    assert "etcd cannot" in refused(run(capfdbinary, "evict", "n2"), 1)
    assert node.requests[0][:2] == ("POST", "/cluster/evict/n2")
    assert node.requests[2][1] == "/cluster/evict/a%2Fb"


def test_an_eviction_shows_what_it_costs(node, capfdbinary):
    node.will_answer(202, {"member": "n2", "proposed": True, "warning": "n1 drops its values"})
    assert run(capfdbinary, "evict", "n2") == (0, b"", "the eviction of n2 is proposed\nwarning: n1 drops its values\n")


def test_the_silent_members_are_evicted_instead_of_a_named_one(node, capfdbinary):
    node.will_answer(202, {"members": ["n2", "n3"], "proposed": True, "warning": "two sides"})
    node.will_answer(202, {"members": [], "proposed": False})
    assert run(capfdbinary, "evict", "--silent") == (0, b"", "the eviction of n2, n3 is proposed\nwarning: two sides\n")
    assert "none is evicted" in run(capfdbinary, "evict", "--silent")[2]
    assert "either" in refused(run(capfdbinary, "evict"), 64)
    assert "either" in refused(run(capfdbinary, "evict", "n2", "--silent"), 64)
    assert [request[:2] for request in node.requests] == [("POST", "/cluster/evict-silent")] * 2


def test_keys_are_removed_by_prefix_only_when_one_is_named(node, capfdbinary):
    done = {"prefix": "a%20b", "flushed": True, "version": "00" * 16}
    for _ in range(3):
        node.will_answer(200, done)
    node.will_answer(504, {"detail": "the order stands; n3 may still answer with older values"})
    assert run(capfdbinary, "flush", "--prefix", "a b") == (0, b"", "removed all keys that begin with a b\n")
    assert run(capfdbinary, "flush", "--prefix", "", "--timeout", "1h") == (0, b"", "removed all keys\n")
    assert json.loads(run(capfdbinary, "flush", "--prefix", "a b", "-o", "json")[1]) == done
    assert "n3 may still answer" in refused(run(capfdbinary, "flush", "--prefix", "a"), 4)
    asked = [request[:2] for request in node.requests]
    assert asked[0] == ("DELETE", "/kv/?prefix=a%20b&timeout=9.000"), "the node answers before the command gives up"
    assert asked[1] == ("DELETE", "/kv/?prefix=&timeout=60.000")


def test_a_member_is_drained_and_the_command_can_be_undone(node, capfdbinary):
    node.will_answer(202, {"member": "n2", "drained": True, "proposed": True})
    node.will_answer(202, {"member": "n2", "drained": True, "proposed": False})
    node.will_answer(202, {"member": "n2", "drained": False, "proposed": True})
    node.will_answer(409, {"detail": "n1 is the only member that owns data: add another node first"})
    proposed = "draining n2 is proposed; `zephyr members` shows the progress\n"
    assert run(capfdbinary, "drain", "n2") == (0, b"", proposed)
    assert run(capfdbinary, "drain", "n2") == (0, b"", "draining n2 was already requested\n")
    assert run(capfdbinary, "drain", "n2", "--undo") == (0, b"", "n2 may own data again\n")
    assert "the only member" in refused(run(capfdbinary, "drain", "n1"), 1)
    asked = [request[:2] for request in node.requests]
    assert asked[1:3] == [("POST", "/cluster/drain/n2"), ("DELETE", "/cluster/drain/n2")]


def test_events_are_listed_with_their_times(node, capfdbinary):
    node.will_answer(200, {"events": [EVENT]})
    node.will_answer(200, {"events": [EVENT]})
    code, out, err = run(capfdbinary, "events")
    assert (code, err) == (0, "")
    assert out.decode().splitlines() == ["time\tkind\tmember\tsource\tdetail", EVENT_LINE]
    assert json.loads(run(capfdbinary, "events", "--since", "5m", "-o", "json")[1]) == {"events": [EVENT]}
    assert node.requests[0][1] == "/debug/timeline?since=0"
    since_unix_ms = int(node.requests[1][1].rpartition("=")[2])
    assert 0 < time.time() * 1000 - since_unix_ms - 300_000 < 60_000


def stream_of(*events):
    """Write (kind, data) as a node does; a comment stands between."""
    texts = [f"event: {kind}\ndata: {json.dumps(data)}\n\n" for kind, data in events]
    return ": still here\n\n".join(["id: 5\n" + text for text in texts]).encode()


@pytest.mark.smoke
def test_followed_events_are_printed_until_the_node_is_gone(node, capfdbinary):
    stream = stream_of(("overflow", {"lost": 3}), ("member-dead", EVENT), ("view", VIEW))
    node.will_answer(200, stream, Content_Type="text/event-stream")
    node.will_answer(200, stream + b"event: view\ndata: {", Content_Type="text/event-stream")
    code, out, err = run(capfdbinary, "events", "-f")
    assert code == 2
    assert out.decode().splitlines() == [
        "time\tkind\tmember\tsource\tdetail",
        EVENT_LINE,
        "\tview\t\t\tauthority both, ring 00ff, disagreements 1",
    ]
    assert err.splitlines()[0] == "zephyr: 3 earlier events are no longer kept"
    assert err.splitlines()[1].endswith("the node closed the event stream")
    assert node.requests[0][3]["Last-Event-ID"] == "0"
    code, out, _ = run(capfdbinary, "events", "-f", "--since", "1h", "-o", "json")
    assert (code, [json.loads(line) for line in out.splitlines()]) == (2, [{"kind": "view", **VIEW}]), "one was older"


def test_a_stream_that_cannot_be_followed_has_its_exit_code(node, nobody, capfdbinary):
    node.will_answer(503, {"detail": "the limit is 32"})
    node.will_answer(200, b"<html>", Content_Type="text/html")
    node.will_answer(200, b"event: view\ndata: nonsense\n\n", Content_Type="text/event-stream")
    node.will_answer(None)
    assert refused(run(capfdbinary, "events", "-f"), 4) == "zephyr: the limit is 32\n"
    assert "not come from a ZephyrCache node" in refused(run(capfdbinary, "events", "-f"), 1)
    assert "not come from a ZephyrCache node" in refused(run(capfdbinary, "events", "-f"), 1)
    assert refused(run(capfdbinary, "events", "-f"), 2)
    assert nobody in refused(run(capfdbinary, "events", "-f", "--url", nobody), 2)
    assert len(node.requests) == 4
    node.will_answer(503, {"detail": "the limit is 32"})
    assert refused(run(capfdbinary, "events", "-f", "--url", f"{nobody},{node.url}"), 4)


def test_a_node_that_is_silent_for_too_long_is_gone(monkeypatch, capfdbinary):
    monkeypatch.setattr("zephyr.cli.client.SILENCE_MAX_S", 0.05)
    with socket.create_server(("127.0.0.1", 0)) as server:
        url = f"http://127.0.0.1:{server.getsockname()[1]}"

        def serve():
            connection, _ = server.accept()
            with connection:
                connection.recv(65536)
                connection.sendall(b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Type: text/event-stream\r\n\r\n")
                connection.recv(1)  # Until the command has given up.

        thread = threading.Thread(target=serve)
        thread.start()
        line = refused(run(capfdbinary, "events", "-f", "--url", url, "--timeout", "1h"), 2)
        thread.join()
    assert "silent for 0.05 s" in line


def test_ctrl_c_ends_following_without_a_complaint():
    with socket.create_server(("127.0.0.1", 0)) as server:
        url = f"http://127.0.0.1:{server.getsockname()[1]}"
        # As a terminal starts it: where these tests run in the background, Ctrl-C is ignored by all that they start.
        as_in_a_terminal = (
            "import runpy, signal; signal.signal(signal.SIGINT, signal.default_int_handler); "
            "runpy.run_module('zephyr', run_name='__main__')"
        )
        command = [sys.executable, "-c", as_in_a_terminal, "events", "-f", "--url", url]
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
            server.settimeout(WAIT_MAX_S)
            connection, _ = server.accept()
            with connection:
                connection.recv(65536)
                connection.sendall(b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\n")
                connection.sendall(stream_of(("member-dead", EVENT)))
                assert process.stdout.readline().startswith(b"time")
                assert process.stdout.readline().decode() == EVENT_LINE + "\n", "at once, though more is to come"
                process.send_signal(signal.SIGINT)
                assert process.wait(timeout=WAIT_MAX_S) == 0
                assert process.stderr.read() == b""


@pytest.mark.smoke
def test_a_certificate_is_printed_in_a_few_lines(node, capfdbinary):
    node.will_answer(200, CERTIFICATE)
    node.will_answer(200, CERTIFICATE)
    code, out, err = run(capfdbinary, "certificate", "n3")
    assert (code, err) == (0, "")
    assert out.decode().splitlines() == [
        "n3 was declared dead by n1 at 2023-11-14T22:13:20.250Z: its process exited",
        "generation: epoch 9, incarnation 1",
        "suspected 0.250 s before, at 2023-11-14T22:13:20.000Z, by n2, confirmed by n1",
        *CURVE_AND_EXIT,
        "pinged at 2023-11-14T22:13:20.000Z: no ack within 0.5 s; asked n2, n4 (n4 got no ack either); tried TCP",
        "when declared dead: phi 1.5, round trip 0.3 ms, n1's local health 0 and event-loop lag 0 s, 5 members live",
    ]
    assert json.loads(run(capfdbinary, "certificate", "n3", "-o", "json")[1]) == CERTIFICATE


def test_a_certificate_of_silence_without_confirmation_is_printed_too(node, capfdbinary):
    suspicion = {**CERTIFICATE["suspicion"], "own_pause_s": 1.5}
    evidence = {"refused": False, "udp_silent": False, "observers": [], "timeout_s": None}
    probe = {**CERTIFICATE["probes"][0], "direct_timeout_s": None, "helpers": [], "nacks": [], "tcp_tried": False}
    certificate = {
        **CERTIFICATE, "cause": "silence", "accusers": ["n1"], "suspicion": suspicion, "exit": evidence,
        "probes": [probe], "rtt_ms": None,
    }  # fmt: skip
    node.will_answer(200, certificate)
    text = run(capfdbinary, "certificate", "n3")[1].decode()
    for part in (
        "it did not respond",
        "not confirmed",
        "was paused for 1.5 s",
        "no other member to ask",
        "not measured",
    ):
        assert part in text


def test_the_certificate_is_fetched_from_the_accuser_if_the_node_cannot_get_it(node, nobody, capfdbinary):
    def stub(url):
        return {"member": "n3", "accuser": "n1", "accuser_url": url, "declared_at_unix_ms": 1_700_000_000_250}

    there = f"{node.url}/debug/certificate/n3"
    node.will_answer(200, stub(there))
    node.will_answer(200, CERTIFICATE)
    assert run(capfdbinary, "certificate", "n3")[0] == 0
    assert [request[1] for request in node.requests] == ["/debug/cluster/certificate/n3", "/debug/certificate/n3"]
    for url, answers, code in (
        (f"{nobody}/x", (), 2),
        (there, ((404, {"detail": "nothing is known"}),), 3),
        (there, ((200, stub(there)),), 3),
        (None, (), 3),
    ):
        node.will_answer(200, stub(url))
        for answer in answers:
            node.will_answer(*answer)
        result = run(capfdbinary, "certificate", "n3")
        assert "n1 holds the death certificate" in refused(result, code)
        assert result[1].decode() == "n3 was declared dead by n1; this node learned it at 2023-11-14T22:13:20.250Z\n"


def test_no_certificate_is_exit_code_3(node, capfdbinary):
    node.will_answer(404, {"detail": "this node has no death certificate for n9"})
    assert refused(run(capfdbinary, "certificate", "n9"), 3)
    node.will_answer(404, {"detail": "no such id"})
    assert refused(run(capfdbinary, "certificate", "\udcff\n/"), 3)
    assert node.requests[1][1] == "/debug/cluster/certificate/%FF%0A%2F"
