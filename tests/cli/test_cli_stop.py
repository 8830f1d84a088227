"""`zephyr stop`, and a restarting member in `zephyr members`."""

import pytest

from tests.support.cli.scripted_node import run


@pytest.mark.parametrize(
    ("flags", "query", "then"),
    [((), "", "exit"), (("--hold",), "?hold=true", "wait for SIGTERM"), (("--force",), "?force=true", "exit")],
)
def test_stop_names_the_members_and_what_they_do(flags, query, then, node, capfdbinary):
    node.will_answer(202, {"members": ["n1", "n2"], "hold": "--hold" in flags, "warnings": []})
    assert run(capfdbinary, "stop", *flags) == (0, b"", f"stopping n1, n2: they save their data and {then}\n")
    assert node.requests[0][:2] == ("POST", f"/cluster/stop{query}")


def test_stop_prints_the_warnings(node, capfdbinary):
    node.will_answer(202, {"members": ["n1"], "hold": False, "warnings": ["n1 cannot save: no room"]})
    code, _, err = run(capfdbinary, "stop", "--force")
    assert (code, err.splitlines()[0]) == (0, "warning: n1 cannot save: no room")


def test_a_release_that_reserves_no_room_needs_no_force(node, capfdbinary):
    node.will_answer(400, {"title": "Bad parameter", "detail": "'force' is no parameter; the only one is hold"})
    node.will_answer(202, {"members": ["n1"], "hold": True})
    code, _, err = run(capfdbinary, "stop", "--force", "--hold")
    assert (code, node.requests[1][1]) == (0, "/cluster/stop?hold=true")
    assert "reserves no disk space" in err


def test_a_node_without_the_route_is_named_as_an_old_release(node, capfdbinary):
    node.will_answer(404, {"type": "urn:zephyr:problem:unknown-page", "detail": "there is no endpoint at this path"})
    code, _, err = run(capfdbinary, "stop")
    assert code == 1
    assert "upgrade it" in err


def test_members_shows_who_is_restarting(node, capfdbinary):
    row = {"id": "n2", "state": "stopping", "gossip": {"state": "left"}, "routable": False, "verdict": "restarting"}
    node.will_answer(200, {"disagreements": 0, "members": [row]})
    node.will_answer(200, {"nodes": []})
    code, out, _ = run(capfdbinary, "members")
    assert (code, out.splitlines()[1].split(b"\t")[:2]) == (0, [b"n2", b"restarting"])
