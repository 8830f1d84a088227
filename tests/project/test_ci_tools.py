"""The scripts of `.ci` that need a tool: they fail without it, unless a whole run allows skips and lists them.

The programs that they call are stand-ins, which behave as on such a machine.
"""

import shutil
import subprocess
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
TOOLS = "bash cat chmod dirname grep ln mkdir mktemp rm sed setsid sleep tail tar tee touch sort tr".split()  # noqa: SIM905
"""The only programs of this machine that the scripts can use."""
TESTS_RAN = "make containers ARGS=\n"
BROWSER_TESTS_RAN = "make test EXTRA=browser ARGS=--tier all:browser --numprocesses 2  tests/api tests/end_to_end\n"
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
    for name in TOOLS:
        (tmp_path / name).symlink_to(shutil.which(name))
    checkout = tmp_path / "checkout"  # It has none of the tools that earlier runs have put into build/.
    shutil.copytree(ROOT / ".ci", checkout / ".ci")
    for name in ("tests", ".gitignore"):
        (checkout / name).symlink_to(ROOT / name)
    (checkout / "deploy").mkdir()
    (checkout / "deploy/build-local-images.sh").symlink_to(shutil.which("true"))  # It would copy a whole Python.

    def run(
        environment: dict[str, str] | None = None, script: str = "containers", **programs: str | None
    ) -> subprocess.CompletedProcess[str]:
        """`programs`: the body of each stand-in, None for a program that is not there."""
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
        return subprocess.run(
            [checkout / ".ci" / script], env=own, capture_output=True, text=True, timeout=60, check=False
        )

    return run


def assert_cannot_run(done: subprocess.CompletedProcess[str], why: str) -> None:
    assert done.returncode == 1
    assert "make" not in done.stdout
    assert done.stderr.endswith(f" cannot run: {why}\n")


@pytest.mark.parametrize(
    ("script", "programs", "why"),
    [
        ("bare", {"docker": FAILS}, "dockerd does not start on this machine"),
        ("browser", {}, "apt-get could not install chromium fonts-dejavu-core"),
        ("browser", {"id": "echo 1000"}, "only root can install chromium fonts-dejavu-core"),
        ("browser", {"chromium": FAILS}, "the installed Chromium does not run"),
        ("containers", {"docker": FAILS}, "dockerd does not start on this machine"),
        ("kind", {}, "kind, kubectl or Helm is missing"),
        ("kubernetes", {"micromamba": FAILS}, "micromamba could not install Helm and Kubernetes"),
        ("workflows", {}, "actionlint is missing, and micromamba did not install it"),
    ],
)
def test_a_missing_tool_fails_a_script_or_is_listed(run, tmp_path, script, programs, why):
    assert_cannot_run(run(script=script, **programs), why)
    done = run({"CI_MAY_SKIP": "1", "CI_SKIP_LIST": str(tmp_path / "list")}, script, **programs)
    assert (done.returncode, done.stdout) == (0, "")
    assert (tmp_path / "list").read_text().endswith(f".ci/{script}: {why}\n")


@pytest.mark.parametrize("status", [0, 2])
@pytest.mark.parametrize("script", ["browser", "containers"])
def test_with_its_tools_a_script_ends_as_its_tests_do(run, script, status):
    done = run({"CI_MAY_SKIP": "1"}, script, make=f"echo tested; exit {status}", google_chrome=ANSWERS)
    assert (done.returncode, done.stdout) == (status, "tested\n")


def test_a_browser_is_installed_where_there_is_none(run):
    installs = '[ "$1" = update ] || { echo "echo it runs" >"$PATH/chromium"; chmod +x "$PATH/chromium"; }'
    done = run(script="browser", apt_get=installs)
    assert (done.returncode, done.stdout) == (0, f"it runs\n{BROWSER_TESTS_RAN}")


def test_an_engine_that_is_not_running_is_started(run, tmp_path):
    done = run(docker=ENGINE_STARTS_WITH_DOCKERD, dockerd='touch "$TMPDIR/started"; sleep 5')
    assert (done.returncode, done.stdout) == (0, TESTS_RAN)
    assert "starting dockerd" in done.stderr
    assert str(tmp_path / "zephyrcache-dockerd.log") in done.stderr


def test_an_engine_that_does_not_start_is_reported_with_the_end_of_its_log(run):
    done = run(docker=FAILS, dockerd="echo no iptables here; exit 1")
    assert_cannot_run(done, "dockerd does not start on this machine")
    assert "no iptables here" in done.stderr


def test_without_root_no_engine_is_started(run, tmp_path):
    done = run(docker=FAILS, id="echo 1000", dockerd='touch "$TMPDIR/started"')
    assert_cannot_run(done, "no Docker engine answers, and only root can start one")
    assert not (tmp_path / "started").exists()


def test_an_engine_elsewhere_that_does_not_answer_is_not_replaced_by_one_here(run, tmp_path):
    done = run({"DOCKER_HOST": "tcp://192.0.2.1:2375"}, docker=FAILS, dockerd='touch "$TMPDIR/started"')
    assert_cannot_run(done, "no Docker engine answers at DOCKER_HOST=tcp://192.0.2.1:2375")
    assert not (tmp_path / "started").exists()


def test_an_engine_that_may_start_no_container_is_reported_with_its_words(run):
    forbidden = RUNS_CONTAINERS.replace('exec: "/directory": permission denied', "mount proc: operation not permitted")
    assert_cannot_run(run(docker=forbidden), "the engine starts no container: mount proc: operation not permitted")


def test_packages_that_cannot_be_installed_are_named(run):
    done = run(docker=FAILS, dockerd=None, debootstrap=None)
    assert_cannot_run(done, "apt-get could not install docker.io debootstrap")


def test_packages_that_only_root_can_install_are_named(run):
    done = run(docker=None, dockerd=None, docker_compose=None, id="echo 1000")
    assert_cannot_run(done, "docker.io docker-compose missing, and only root can install them")


def test_bare_runs_both_commands_in_containers_as_an_ordinary_user_and_as_root(run):
    done = run(script="bare", docker=RUNS_COMMANDS)
    assert done.returncode == 0, done.stderr
    *ordinary, user_tests, root, demo, some_tests = done.stdout.splitlines()
    assert ordinary == ["somebody", demo]
    assert user_tests.startswith("make test ARGS=")
    assert "tests/api/test_proxies.py" in user_tests, "the tests that look for a program must be skipped there"
    assert "--tier quick,ci" in user_tests
    assert root == "root"
    assert "make demo" in demo
    assert some_tests.startswith("make test ARGS=")


def test_bare_fails_when_a_command_fails_in_its_container(run):
    assert run(script="bare", docker=RUNS_COMMANDS.replace("exit\n", "exit 2\n", 1)).returncode == 2
