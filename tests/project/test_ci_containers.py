"""`.ci/containers` and `.ci/bare`: a missing Docker engine is reported loudly, and a failing test always fails them.

The programs that they call are stand-ins, which behave as on such a machine.
"""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest

SCRIPTS = Path(__file__).parents[2] / ".ci"
TOOLS = "bash cat dirname grep ln mkdir mktemp rm sed setsid sleep tail tar touch sort tr".split()  # noqa: SIM905
"""The only programs of this machine that the scripts can use."""
TESTS_RAN = "make containers ARGS=-m 'containers and not repetition'\n"
ANSWERS = "exit 0"
FAILS = "exit 1"
RUNS_CONTAINERS = """
case "$1" in
    run) echo 'exec: "/directory": permission denied' >&2; exit 126 ;;
    images) echo 0123456789ab ;;
    import) cat >/dev/null ;;
esac
"""
RUNS_COMMANDS = (
    """
if [ "$1 $3" = "run --interactive" ]; then
    cat >/dev/null
    until [ "$1" = -euc ]; do shift; done
    printf '%s\\n' "${@:4}"
    exit
fi
"""
    + RUNS_CONTAINERS
)
"""Shows the last three arguments of a container that reads the sources: the user and two commands."""
ENGINE_STARTS_WITH_DOCKERD = '[ "$1" != info ] || [ -e "$TMPDIR/started" ] || exit 1' + RUNS_CONTAINERS


@pytest.fixture
def run(tmp_path):
    """Return a function that runs a script, by default as root and with an engine that answers."""

    def run(
        environment: dict[str, str] | None = None, script: str = "containers", **programs: str | None
    ) -> subprocess.CompletedProcess[str]:
        """`programs`: the body of each stand-in, None for a program that is not there."""
        for name in TOOLS:
            (tmp_path / name).symlink_to(shutil.which(name))
        usual = {
            "id": "echo 0", "docker": RUNS_CONTAINERS, "docker_compose": ANSWERS, "dockerd": FAILS,
            "debootstrap": ANSWERS, "apt_get": FAILS, "make": 'echo "make $*"',
        }  # fmt: skip
        for name, body in {**usual, **programs}.items():
            if body is not None:
                path = tmp_path / name.replace("_", "-")
                path.write_text(f"#!{shutil.which('bash')}\n{body}\n")
                path.chmod(0o755)
        own = {"PATH": str(tmp_path), "TMPDIR": str(tmp_path), **(environment or {})}
        return subprocess.run([str(SCRIPTS / script)], env=own, capture_output=True, text=True, timeout=60, check=False)

    return run


def assert_skipped(done: subprocess.CompletedProcess[str], why: str) -> None:
    assert done.returncode == 0
    assert "make" not in done.stdout
    before, line, after = done.stderr.splitlines()[-3:]
    assert line == f"SKIPPED: the container tests did not run: {why}"
    assert set(before) == set(after) == {"="}


def test_with_an_engine_the_tests_run(run):
    done = run()
    assert (done.returncode, done.stdout) == (0, TESTS_RAN)
    assert "SKIPPED" not in done.stderr


def test_a_failing_test_fails_it(run):
    assert run(make="exit 2").returncode == 2


def test_an_engine_that_is_not_running_is_started(run, tmp_path):
    done = run(docker=ENGINE_STARTS_WITH_DOCKERD, dockerd='touch "$TMPDIR/started"; sleep 5')
    assert (done.returncode, done.stdout) == (0, TESTS_RAN)
    assert "starting dockerd" in done.stderr
    assert str(tmp_path / "zephyrcache-dockerd.log") in done.stderr


def test_an_engine_that_does_not_start_is_skipped_with_the_end_of_its_log(run):
    done = run(docker=FAILS, dockerd="echo no iptables here; exit 1")
    assert_skipped(done, "dockerd does not start on this machine")
    assert "no iptables here" in done.stderr


def test_without_root_no_engine_is_started(run, tmp_path):
    done = run(docker=FAILS, id="echo 1000", dockerd='touch "$TMPDIR/started"')
    assert_skipped(done, "no Docker engine answers, and only root can start one")
    assert not (tmp_path / "started").exists()


def test_an_engine_elsewhere_that_does_not_answer_is_not_replaced_by_one_here(run, tmp_path):
    done = run({"DOCKER_HOST": "tcp://192.0.2.1:2375"}, docker=FAILS, dockerd='touch "$TMPDIR/started"')
    assert_skipped(done, "no Docker engine answers at DOCKER_HOST=tcp://192.0.2.1:2375")
    assert not (tmp_path / "started").exists()


def test_an_engine_that_may_start_no_container_is_skipped_with_its_words(run):
    forbidden = RUNS_CONTAINERS.replace('exec: "/directory": permission denied', "mount proc: operation not permitted")
    assert_skipped(run(docker=forbidden), "the engine starts no container: mount proc: operation not permitted")


def test_packages_that_cannot_be_installed_are_named(run):
    done = run(docker=FAILS, dockerd=None, debootstrap=None)
    assert_skipped(done, "apt-get could not install docker.io debootstrap")


def test_packages_that_only_root_can_install_are_named(run):
    done = run(docker=None, dockerd=None, docker_compose=None, id="echo 1000")
    assert_skipped(done, "docker.io docker-compose missing, and only root can install them")


def test_bare_runs_both_commands_in_containers_as_an_ordinary_user_and_as_root(run):
    done = run(script="bare", docker=RUNS_COMMANDS)
    assert done.returncode == 0, done.stderr
    *ordinary, user_tests, slow_tests, root, demo, some_tests = done.stdout.splitlines()
    assert ordinary == ["somebody", demo]
    assert user_tests.startswith("make test ARGS=")
    assert "tests/api/test_proxies.py" in user_tests, "the tests that look for a program must be skipped there"
    assert slow_tests.replace(" -m slow", "") == user_tests
    assert root == "root"
    assert "make demo" in demo
    assert some_tests.startswith("make test ARGS=")


def test_bare_fails_when_a_command_fails_in_its_container(run):
    assert run(script="bare", docker=RUNS_COMMANDS.replace("exit\n", "exit 2\n", 1)).returncode == 2


def test_bare_without_an_engine_runs_both_commands_on_this_machine_and_says_so(run):
    done = run(script="bare", docker=FAILS)
    assert (done.returncode, done.stdout) == (0, "make demo\nmake test\n")
    assert "SKIPPED: nothing ran in a minimal container: dockerd does not start on this machine\n" in done.stderr


def test_bare_without_an_engine_fails_when_a_command_fails(run):
    assert run(script="bare", docker=FAILS, make="exit 2").returncode == 2
