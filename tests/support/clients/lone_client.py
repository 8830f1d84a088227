"""The distribution of the client alone, and Python without what Windows lacks."""

import atexit
import contextlib
import functools
import os
import re
import runpy
import shutil
import socket
import subprocess
import sys
import tempfile
from importlib import import_module
from pathlib import Path

from tests.support.waiting import NEVER_S
from tools import releases

ROOT = Path(__file__).resolve().parents[3]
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
TYPED_APPLICATION = """
from typing import assert_type
from zephyr_client import AsyncClient, Client

cache = Client()

@cache.cached(ttl="10m", typed=True, ignore=["page"])
def report(customer: int, page: int = 1) -> dict[str, int]:
    return {}

@AsyncClient().cached(ttl="10m")
async def later(customer: int) -> list[str]:
    return []

@cache.cached
def bare(customer: int) -> bytes:
    return b""

@AsyncClient().cached
async def bare_later(customer: int) -> bytes:
    return b""

class Shop:
    @cache.cached(ignore="self")
    def total(self, customer: int = 0) -> float:
        return 0

    @classmethod
    @cache.cached()
    def rate(cls, currency: str = "EUR") -> bytes:
        return b""

    @staticmethod
    @cache.cached()
    def tax(percent: int) -> str:
        return ""

async def main(shop: Shop) -> None:
    assert_type(report(customer=1), dict[str, int])
    assert_type(await later(1), list[str])
    await later.invalidate(1)
    assert_type(bare(1) + await bare_later(1), bytes)
    bare.invalidate("1")  # type: ignore[arg-type]
    report("1")  # type: ignore[arg-type]
    report.invalidate()  # type: ignore[call-arg]
    later.invalidate(1)  # type: ignore[unused-coroutine]

    assert_type(shop.total(customer=1), float)
    assert_type(Shop.rate("USD"), bytes)
    assert_type(shop.rate(), bytes)
    assert_type(Shop.tax(1) + shop.tax(percent=1), str)
    Shop.total.invalidate(shop, 1)
    shop.total.invalidate(shop, 1)
    Shop.rate.invalidate(Shop, "USD")
    Shop.tax.invalidate(1)
    shop.total("1")  # type: ignore[arg-type]
    shop.total.invalidate(1)  # type: ignore[arg-type]
    Shop.rate(1)  # type: ignore[arg-type]
    Shop.rate.invalidate("USD")  # type: ignore[arg-type]
    shop.tax("1")  # type: ignore[arg-type]
"""
"""A type checker must find an error on exactly the lines that say so."""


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


@contextlib.contextmanager
def refusing_url():
    """Yield the URL of a cache that is down. Its port stays taken, so that nothing else can listen there."""
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        yield f"http://127.0.0.1:{taken.getsockname()[1]}"


def assemble(folder):
    """Write the package `zephyr_client` into a folder, without building it."""
    runpy.run_path(ROOT / "client/backend.py")["assemble"](folder)


@functools.cache
def released_client(commit="28e12a76"):
    """Import the lone client of a release, by default 0.5.0, under a name of its own."""
    name = f"released_client_{commit}"
    folder = Path(tempfile.mkdtemp(prefix="released-client-"))
    atexit.register(shutil.rmtree, folder)
    releases.unpack(commit, folder / "tree", "client", "zephyr", "LICENSE")
    runpy.run_path(folder / "tree/client/backend.py")["assemble"](folder)
    for path in (folder / "zephyr_client").rename(folder / name).rglob("*.py"):
        path.write_text(path.read_text().replace("zephyr_client", name))
    sys.path.append(str(folder))
    return import_module(name)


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
