"""The distribution of the client alone, and Python without what Windows lacks."""

import os
import re
import runpy
import subprocess
import sys
from pathlib import Path

from waiting import NEVER_S

ROOT = Path(__file__).resolve().parents[1]
LIKE_WINDOWS = """
import os, select, signal, socket, sys, time
for module, names in {
    os: "fork forkpty register_at_fork getuid geteuid getgid killpg setsid uname sched_getaffinity O_NONBLOCK",
    select: "poll epoll POLLIN POLLOUT",
    signal: "SIGHUP SIGKILL SIGUSR1 SIGALRM SIGCHLD SIGPIPE SIGSTOP SIGCONT SIGWINCH alarm setitimer pthread_sigmask",
    socket: "AF_UNIX MSG_DONTWAIT MSG_NOSIGNAL SO_REUSEPORT TCP_QUICKACK TCP_USER_TIMEOUT",
    time: "clock_gettime clock_gettime_ns CLOCK_BOOTTIME CLOCK_MONOTONIC tzset",
}.items():
    for name in names.split():
        vars(module).pop(name, None)
for name in ("random", "selectors"):  # They have looked for such names, if they are imported already.
    sys.modules.pop(name, None)
sys.modules.update(dict.fromkeys(["fcntl", "grp", "pwd", "resource", "termios", "tty", "uvloop"]))
"""
"""The first lines of a program."""


def run(*command, **options):
    """Run a command to a good end, and return its output."""
    environment = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"} | options.pop("env", {})
    done = subprocess.run(
        command, capture_output=True, text=True, timeout=NEVER_S, check=False, env=environment, **options
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def python_example(page, heading):
    """Return the first block of Python below a heading of the manual."""
    section = (ROOT / page).read_text().partition(f"# {heading}\n")[2]
    return re.search(r"```python\n(.*?)```", section, re.DOTALL)[1]


def assemble(folder):
    """Write the package `zephyr_client` into a folder, without building it."""
    runpy.run_path(ROOT / "client/backend.py")["assemble"](folder)


def build(folder):
    """Build the source distribution, and from it the wheel. Return the wheel."""
    run(sys.executable, "-m", "build", "--no-isolation", "--outdir", folder, ROOT / "client")
    [wheel] = folder.glob("*.whl")
    return wheel


def install(python, folder, *arguments):
    """Make an empty environment, install into it, and return its Python."""
    run(python, "-m", "venv", "--without-pip", folder)
    run(sys.executable, "-m", "pip", "--python", folder / "bin/python", "install", "--no-compile", *arguments)
    return folder / "bin/python"
