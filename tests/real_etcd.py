"""The real etcd in tests, and what becomes of those tests on a machine that has none.

Creating an `EmbeddedEtcd` or calling `etcdctl` skips the test if the program is missing, so tests declare nothing. Only
a test whose child process starts etcd calls `require_etcd` itself. With CI=true, each such skip is a failure.
"""

from __future__ import annotations

import asyncio
import os
import shutil
import subprocess
from pathlib import Path
from typing import NoReturn

import pytest
from waiting import WAIT_MAX_S

from zephyr.errors import ZephyrError
from zephyr.etcd.embedded import EmbeddedEtcd, find_etcd

try:
    ETCD = find_etcd()
except ZephyrError:
    ETCD = None
ETCDCTL = ETCD and (shutil.which("etcdctl", path=Path(ETCD).parent) or shutil.which("etcdctl"))


def _skip_without(program: str, package: str) -> NoReturn:
    test = os.environ["PYTEST_CURRENT_TEST"].rpartition(" ")[0]
    reason = f"{test} needs {program}, which is not installed (Debian and Ubuntu: {package})"
    if os.environ.get("CI", "").lower() in ("true", "1"):
        pytest.fail(f"{reason}; with CI=true, it may not be skipped", pytrace=False)
    pytest.skip(reason)


def require_etcd() -> None:
    """Skip the running test if this machine has no etcd."""
    if not ETCD:
        _skip_without("etcd", "etcd-server")


def guard_embedded_etcd() -> None:
    """On a machine without etcd, skip every test that creates an `EmbeddedEtcd`, directly or through other code."""
    if not ETCD:
        EmbeddedEtcd.__init__ = lambda *_arguments, **_options: require_etcd()


async def etcdctl(etcd: EmbeddedEtcd, *words: str) -> str:
    """Run etcdctl, as an operator would, and return its output. Raises subprocess.CalledProcessError."""
    if not ETCDCTL:
        _skip_without("etcdctl", "etcd-client")
    patient = (f"--dial-timeout={WAIT_MAX_S}s", f"--command-timeout={WAIT_MAX_S}s")
    command = [ETCDCTL, "--endpoints", etcd.endpoint, *patient, *words]
    done = await asyncio.to_thread(
        subprocess.run, command, check=True, capture_output=True, text=True, env={"ETCDCTL_API": "3"}
    )
    return done.stdout
