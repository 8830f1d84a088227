"""Several members on one machine behind one port for clients."""

import contextlib
import json
import os
import re
import signal
import subprocess
import sys
import urllib.request
from dataclasses import replace
from pathlib import Path

import pytest

from tests.support.processes.lone_process import get, node
from tests.support.waiting import WAIT_MAX_S, block_until
from zephyr.config import Settings
from zephyr.errors import ConfigError
from zephyr.local.etcd import free_port
from zephyr.runtime.supervisor import members_of
from zephyr.system.cgroup import process_limit_bytes

SETTINGS = Settings(
    id="m", http="0.0.0.0:8080", peer="0.0.0.0:7846", gossip="0.0.0.0:7946", processes=3, memory=300 << 20
)


def test_members_of_one_machine_have_ports_of_their_own_and_share_zone_and_memory():
    members = members_of(SETTINGS)
    assert [member.id for member in members] == ["m-1", "m-2", "m-3"]
    assert [member.http for member in members] == ["0.0.0.0:8081", "0.0.0.0:8082", "0.0.0.0:8083"]
    assert [member.gossip for member in members] == ["0.0.0.0:7946", "0.0.0.0:7947", "0.0.0.0:7948"]
    assert {member.machine for member in members} == {"m"}
    assert {(member.zone, member.memory, member.join) for member in members} == {("m", 100 << 20, ("127.0.0.1:7946",))}


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        ({"http": "127.0.0.1:0"}, "--http needs a fixed port"),
        ({"gossip": "127.0.0.1:0"}, "--gossip needs a fixed port"),
        ({"peer": "127.0.0.1:0"}, "--peer needs a fixed port"),
        ({"peer": "127.0.0.1:8083"}, "3 ports in a row"),
        ({"http": "127.0.0.1:65534"}, "3 ports in a row"),
        ({"advertise": "http=h:80"}, "--advertise maps ports"),
        ({"memory": 3 << 20}, "--value-max"),
        ({"id": "i" * 64}, "--id"),
    ],
)
def test_settings_with_which_members_cannot_share_a_machine_are_refused(change, reason):
    with pytest.raises(ConfigError, match=reason):
        members_of(replace(SETTINGS, **change))


def answered(url: str, method: str = "GET", body: bytes | None = None) -> tuple[int, bytes]:
    try:
        with urllib.request.urlopen(urllib.request.Request(url, body, method=method), timeout=WAIT_MAX_S) as response:  # noqa: S310
            return response.status, response.read()
    except urllib.error.HTTPError as error:
        with error:
            return error.code, error.read()
    except OSError:
        return 0, b""


@pytest.mark.nightly
def test_one_command_runs_members_that_share_a_port_and_one_signal_ends_them(tmp_path):
    while (ports := [free_port() for _ in range(10)])[-1] != ports[0] + 9:
        pass
    http, peer, gossip = (f"127.0.0.1:{ports[offset]}" for offset in (0, 4, 7))
    command = [sys.executable, "-m", "zephyr", "node", "--processes", "3", "--id", "m", "--etcd", "none"]
    command += ["--http", http, "--peer", peer, "--gossip", gossip, "--shutdown-delay", "0s", "--cluster", "machine"]
    with (tmp_path / "log").open("wb") as log:
        machine = subprocess.Popen(command, stderr=log, stdout=log)
    try:
        own = [f"http://127.0.0.1:{ports[0] + number}" for number in (1, 2, 3)]
        block_until(lambda: all(answered(f"{url}/readyz")[0] == 200 for url in own))
        assert answered(f"http://{http}/kv/a", "PUT", b"1")[0] == 201
        assert {answered(f"http://{http}/kv/a")[1] for _ in range(20)} == {b"1"}
        served = {json.loads(answered(f"http://{http}/info")[1])["id"] for _ in range(60)}
        assert served == {"m-1", "m-2", "m-3"}, "each has its part of the connections"
        limit = re.search(rb"\nzephyr_memory_limit_bytes (.*)", answered(f"{own[0]}/metrics")[1])[1]
        assert float(limit) == process_limit_bytes() // 3
        first, *_ = Path(f"/proc/{machine.pid}/task/{machine.pid}/children").read_text().split()
        os.kill(int(first), signal.SIGKILL)
        block_until(lambda: int(first) not in children(machine))
        block_until(lambda: answered(f"{own[0]}/readyz")[0] == 200)
        assert answered(f"{own[0]}/kv/a")[1] == b"1"
        machine.send_signal(signal.SIGTERM)
        assert machine.wait(WAIT_MAX_S) == 0
        assert "node=m-2" in (tmp_path / "log").read_text()
    finally:
        machine.kill()
        machine.wait()
        print((tmp_path / "log").read_text()[-5000:])  # noqa: T201  # shown when the test fails


def after(code):
    """Return Python's arguments to run some code, and then `zephyr` in the same process."""
    return "-c", f"import os, runpy, sys\n{code}\nrunpy.run_module('zephyr', run_name='__main__')"


def children(process):
    return [int(pid) for pid in Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text().split()]


@pytest.mark.nightly
def test_a_sigterm_to_every_process_as_systemd_sends_it_drains_all_members():
    with node("--processes", "2", "--shutdown-delay", "1s") as machine:
        block_until(lambda: machine.log.text().count("version=") == 2)
        members = children(machine)
        for pid in members:
            os.kill(pid, signal.SIGTERM)
        block_until(lambda: machine.log.text().count("drain_timeout=") == 2)
        machine.terminate()
        assert machine.wait(WAIT_MAX_S) == 0


def test_the_exit_of_an_inherited_child_is_ignored():
    with node("--processes", "2", program=after("os.fork() or os._exit(2)")) as machine:
        block_until(lambda: machine.poll() is not None or get(machine.http, "/healthz")[0] == 200)
        machine.terminate()
        assert machine.wait(WAIT_MAX_S) == 0


def test_a_member_that_fails_to_start_logs_why():
    with node("--processes", "2", program=after("sys.modules['uvloop'] = None")) as machine:
        block_until(lambda: all(words in machine.log.text() for words in ("import of uvloop", "member-exited")))


@pytest.mark.nightly
def test_the_supervisor_restarts_members_and_exits_while_the_log_pipe_is_full():
    with node("--processes", "2", is_log_full=True) as machine:
        block_until(lambda: len(children(machine)) == 2)
        victim = children(machine)[0]
        os.kill(victim, signal.SIGKILL)
        block_until(lambda: len(set(children(machine)) - {victim}) == 2)
        machine.terminate()
        assert machine.wait(WAIT_MAX_S) == 0


def test_a_host_name_starts_no_resolver_thread_that_the_members_would_lack():
    count_threads = "os.register_at_fork(before=lambda: print(len(os.listdir('/proc/self/task')), flush=True))"
    with node("--processes", "2", host="localhost", program=after(count_threads), stdout=subprocess.PIPE) as machine:
        assert int(machine.stdout.readline()) == 1


@contextlib.contextmanager
def members_that_need(file):
    """Run a supervisor whose members only read a file at their start, as real ones read their secrets."""
    program = f"""
import signal, zephyr.cli
def member(*_, **__):
    if not os.path.exists({str(file)!r}):
        return 64
    os.write(2, b"serving\\n")
    signal.pause()
zephyr.cli._run = member
from zephyr.runtime import supervisor
supervisor.RESTART_PAUSE_S = 0.05
"""
    with node("--processes", "2", program=after(program)) as machine:
        yield machine


def test_a_member_that_cannot_restart_leaves_the_others_running_and_returns_once_it_can(tmp_path):
    secret = tmp_path / "secret"
    secret.touch()
    with members_that_need(secret) as machine:
        block_until(lambda: machine.log.text().count("serving") == 2)
        victim, other = children(machine)
        secret.unlink()
        os.kill(victim, signal.SIGKILL)
        block_until(lambda: machine.poll() is not None or machine.log.text().count("code=64") >= 2)
        assert machine.poll() is None
        secret.touch()
        block_until(lambda: machine.log.text().count("serving") == 3)
        assert other in children(machine)


def test_settings_that_do_not_work_at_the_first_start_end_all_members(tmp_path):
    with members_that_need(tmp_path / "missing") as machine:
        assert machine.wait(WAIT_MAX_S) == 64
