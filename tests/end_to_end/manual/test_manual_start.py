"""The README, the installation page and the tutorial: their commands run, and print what the pages show.

The commands run on a terminal, because `zephyr` and redis-cli print something else into a pipe. The examples for
Docker are in tests/containers/test_first_builds.py.
"""

import contextlib
import os
import pty
import re
import shutil
import signal
import subprocess
import sysconfig
import time

import pytest

from tests.support.manual import ROOT, assert_shown, blocks, steps
from tests.support.processes.demo_ports import claimed_base_port
from tests.support.real_etcd import require_etcd
from tests.support.waiting import NEVER_S, WAIT_MAX_S, block_until

README, INSTALL, TUTORIAL = "README.md", "docs/install.md", "docs/tutorial.md"
NODES = 5
VARYING = (
    r"\d{4}-\d\d-\d\dT[\d:.]+Z",
    r"(?<=127\.0\.0\.1:)\d+",
    r"(?<= )\d+\.\d+\.\d+(?= )",  # the release
    r"\((?:interpreted|compiled)\)",
    r"[━─]+",  # Columns are as wide as their ports and process ids.
    r"(?m)(?<=│ )\d+ +(?=│$)",
    r"(?<=ring )\d+",
    r"(?<=declared by ).*|(?<=declared dead by )n\d",
)
OBSERVES = re.compile(r"zephyr (health|members|explain|events|certificate)")
"""Commands that change nothing. A test repeats them until the cluster has got as far as it has for a reader."""
LOAD_NOTES = re.compile(r"(?m)^note: .*\n")
"""What `zephyr health` adds on a busy machine."""
pytestmark = pytest.mark.timeout(2 * NEVER_S)


class Terminal:
    """A shell command on a terminal of its own, in the activated environment."""

    def __init__(self, command, folder, **variables):
        environment = {name: value for name, value in os.environ.items() if not name.startswith("ZEPHYR_")}
        path = f"{sysconfig.get_path('scripts')}:{os.environ['PATH']}"
        environment |= {"PATH": path, "TERM": "xterm", "COLUMNS": "130", "TMPDIR": str(folder), **variables}
        self._screen, terminal = pty.openpty()
        os.set_blocking(self._screen, False)
        self._printed = b""
        self.process = subprocess.Popen(
            ["bash", "-c", command], cwd=folder, env=environment, start_new_session=True,
            stdin=subprocess.DEVNULL, stdout=terminal, stderr=terminal,
        )  # fmt: skip
        os.close(terminal)

    def __enter__(self):
        return self

    def __exit__(self, *_error):
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()
        os.close(self._screen)

    def read(self):
        """Return all that was printed so far, without its styles."""
        with contextlib.suppress(OSError):
            while chunk := os.read(self._screen, 1 << 16):
                self._printed += chunk
        return re.sub(r"\x1b\[[\d;]*m|\r", "", self._printed.decode(errors="replace"))

    def wait_for(self, pattern):
        block_until(lambda: re.search(pattern, self.read()), pattern)
        return self.read()

    def finish(self):
        while self.process.poll() is None:
            self.read()  # A full terminal would block the command.
            time.sleep(0.02)
        return self.read()

    def press_ctrl_c(self):
        os.killpg(self.process.pid, signal.SIGINT)
        self.finish()
        assert self.process.returncode == 0, self.read()


class Reader:
    """Types the sessions of a page, with the ports of this test in place of the manual's."""

    def __init__(self, folder, http_port, redis_port):
        for tool in ("curl", "redis-cli"):
            if shutil.which(tool) is None:
                pytest.skip(f"{tool} is missing: the commands of the manual were not tried")
        self.folder, self.http_port, self.redis_port = folder, http_port, redis_port

    def adapt(self, text):
        text = re.sub(r"(?<=127\.0\.0\.1:)808(\d)", lambda port: str(self.http_port + int(port[1])), text)
        return text.replace("-p 6379", f"-p {self.redis_port}")

    def check(self, command, shown):
        with Terminal(self.adapt(command), self.folder, ZEPHYR_URL=f"http://127.0.0.1:{self.http_port}") as terminal:
            printed = LOAD_NOTES.sub("", terminal.finish())
        assert_shown(shown.replace("...\n", "..."), printed, VARYING)  # A line of dots may stand for no line at all.
        assert terminal.process.returncode == 0, f"{command}\n{printed}"

    def play(self, session):
        for command, shown in steps(session):
            deadline_s = time.monotonic() + WAIT_MAX_S
            while OBSERVES.match(command) and time.monotonic() < deadline_s:
                with contextlib.suppress(AssertionError):
                    self.check(command, shown)
                    break
            else:
                self.check(command, shown)

    def play_section(self, page, heading):
        self.play("".join(blocks(page, heading, "console")))


def shown_for(page, heading, beginning):
    """Return the output of the one command of a section that begins so."""
    session = "".join(blocks(page, heading, "console"))
    [shown] = (output for command, output in steps(session) if command.startswith(beginning))
    return shown


def recipe(target):
    """Return the command behind a target, with the line in which make echoes it."""
    [command] = re.findall(rf"(?m)^{target}:.*\n\t\$\(RUN\)/(.*) \$\(ARGS\)$", (ROOT / "Makefile").read_text())
    return f"echo {command}; exec {command}"


@pytest.fixture
def start_demo(tmp_path):
    """Return a function that runs what `make demo` runs, on free ports."""
    require_etcd()
    with claimed_base_port(NODES) as port, contextlib.ExitStack() as stack:
        command = f"{recipe('demo')} --base-port {port} --cluster manual-{os.getpid()}"
        yield lambda flags="": stack.enter_context(Terminal(f"{command} {flags}", tmp_path))


def reader_of(terminal, folder):
    """Return a reader who uses the first addresses that a terminal shows."""
    ports = (int(re.search(rf"{scheme}://127\.0\.0\.1:(\d+)", terminal.read())[1]) for scheme in ("http", "redis"))
    return Reader(folder, *ports)


def test_a_development_node_prints_what_the_pages_show(tmp_path):
    heading = "One node for development"
    with Terminal(f"{recipe('dev')} --http 0 --redis 0", tmp_path) as node:
        printed = node.wait_for(r"Try: .*\n")
        assert_shown(shown_for(INSTALL, heading, "zephyr dev"), printed.partition("\n")[2], VARYING)
        reader = reader_of(node, tmp_path)
        reader.play(blocks(INSTALL, heading, "console")[1])
        reader.check("zephyr --version", shown_for(INSTALL, "Trying it in a clone", "zephyr --version"))
        node.press_ctrl_c()


@pytest.mark.nightly
def test_the_tour_of_the_readme_ends_with_its_verdict(start_demo):
    varying = (r"\bn\d\b", r"[\d.]+(?= s,|\sreads| increments)", r"(?<=increments, )\w+")
    assert_shown(shown_for(README, "Quick start", "make demo"), start_demo("--once").finish(), varying)


def test_the_first_requests_of_the_readme_print_what_it_shows(start_demo, tmp_path):
    demo = start_demo()
    demo.wait_for("Running until")
    reader = reader_of(demo, tmp_path)
    reader.play_section(README, "First requests")


@pytest.mark.nightly
def test_the_whole_tutorial_prints_what_it_shows(start_demo, tmp_path):
    demo = start_demo()
    printed, shown = demo.wait_for(r"Running until.*\n"), shown_for(TUTORIAL, "1. Start a cluster", "make demo")
    assert_shown(shown, printed, VARYING)
    reader = reader_of(demo, tmp_path)
    reader.play_section(TUTORIAL, "2. Store and read a value")

    shown_pid, pid = (re.search(r"│ n4 │.*│ (\d+)", table)[1] for table in (shown, printed))
    session = "".join(blocks(TUTORIAL, "3. Kill a node", "console"))
    assert re.findall(r"kill -9 (\d+)", session) == [shown_pid]
    reader.play(session.replace(f"kill -9 {shown_pid}", f"kill -9 {pid}"))

    advice = demo.wait_for(r"another terminal:\n.*\n").removeprefix(printed)
    assert_shown(*blocks(TUTORIAL, "4. Bring the node back", "text"), advice, VARYING)
    with Terminal(f"exec {advice.splitlines()[-1]} >n4.log 2>&1", tmp_path) as node:
        reader.play_section(TUTORIAL, "4. Bring the node back")
        node.press_ctrl_c()
    demo.press_ctrl_c()


@pytest.mark.nightly
def test_the_simulated_partition_prints_what_the_page_shows(tmp_path):
    [(command, shown)] = steps(*blocks(TUTORIAL, "Try other faults", "console"))
    with Terminal(f"set -o pipefail; {command} 2>&1 | cat", tmp_path) as run:  # A terminal would get a live table too.
        assert_shown(shown, run.finish(), [r"\d+(?= (s|ms|increments|refused|of unknown)\b)"])
    assert run.process.returncode == 0
