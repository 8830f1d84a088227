"""`.ci/nightly redis-suites` runs the unchanged test suites of redis-py, django-redis and limits against three nodes.

The suites come from the source packages of the installed versions. They flush whatever listens at Redis's default port,
so they run only in a new network namespace. Each failure must have a reason in `redis_suites.toml`. A suite
that names a `database` gets its URL in `SUITE_URL`, and also runs against a redis-server. Arguments select suites.
"""

import ctypes
import os
import re
import shutil
import subprocess
import sys
import tomllib
from collections import Counter
from importlib.metadata import version
from pathlib import Path
from typing import Any
from xml.etree import ElementTree as ET

from tools.redis_nodes import redis_nodes, redis_server

ROOT = Path(__file__).resolve().parents[1]
FOLDER = ROOT / "build" / "redis-suites"
CONSTRAINTS = ROOT / "constraints.txt"
NODE_PORT = 6379
PLAN = tomllib.loads(Path(__file__).with_suffix(".toml").read_text())
CLONE_NEWNET = 0x40000000
PASSED, SKIPPED, UNEXPLAINED = "passed", "skipped by the suite", "UNEXPLAINED"


def _run(*command: str | Path) -> None:
    subprocess.run(command, check=True)


def source_of(package: str) -> Path:
    """Download and unpack the source package of the installed version, unless that has been done."""
    source = FOLDER / f"{package}-{version(package)}"
    if not source.exists():
        download = ("download", "--quiet", "--no-deps", "--no-binary", package, f"{package}=={version(package)}")
        pinned = [f"{name}={CONSTRAINTS.as_uri()}" for name in ("PIP_CONSTRAINT", "PIP_BUILD_CONSTRAINT")]
        _run("env", *pinned, sys.executable, "-m", "pip", *download, "--dest", FOLDER)
        _run("tar", "--no-same-owner", "-xf", f"{source}.tar.gz", "-C", FOLDER)
    return source


def _add_plugins(source: Path, suite: dict[str, Any]) -> None:
    """Put the suite's pytest plugins beside it. In the environment, they would join all other runs of pytest."""
    if "plugins" in suite:
        install = ("install", "--quiet", "--no-deps", "--upgrade", "--target", source / "plugins")
        _run(sys.executable, "-m", "pip", *install, *suite["plugins"])
        shutil.copy(ROOT / "tools" / suite["own_plugin"], source / "plugins")


def _leave_network() -> None:
    if ctypes.CDLL(None).unshare(CLONE_NEWNET):
        sys.exit("The suites need a network namespace. Run as root, or under `unshare --map-root-user`")
    _run("ip", "link", "set", "lo", "up")


def _verdict(case: ET.Element) -> str:
    messages = [part.get("message", "") for part in case if part.tag in ("failure", "error")]
    if not messages:
        return PASSED if case.find("skipped") is None else SKIPPED
    text = f"{case.get('name')}: {messages[0]}"
    for reason, patterns in PLAN["reasons"].items():
        if any(re.search(pattern, text) for pattern in patterns):
            return str(reason)
    print(f"{UNEXPLAINED} {case.get('classname')} {text[:300]!r}")
    return UNEXPLAINED


def judge(report: Path, passes_min: int) -> bool:
    """Print the counts of a JUnit report. Return whether enough tests passed and each failure has a reason."""
    cases = ET.parse(report).findall(".//testcase")  # noqa: S314  # pytest wrote it
    # A test whose teardown also fails appears twice. Its first entry counts.
    tests = {(case.get("classname"), case.get("name")): case for case in reversed(cases)}
    counts = Counter(map(_verdict, tests.values()))
    for verdict, count in counts.most_common():
        print(f"{count:5}  {verdict}")
    if counts[PASSED] < passes_min:
        print(f"At least {passes_min} tests must pass.")
    return counts[PASSED] >= passes_min and not counts[UNEXPLAINED]


def _run_suite(source: Path, suite: dict[str, Any], server: str, port: int) -> bool:
    report, log = source / f"{server}.xml", source / f"{server}.log"
    report.unlink(missing_ok=True)
    print(f"{source.name} at {server} (output in {log})", flush=True)
    command = [sys.executable, "-m", "pytest", "-o", "addopts=", "--tb=native", "--timeout=60", f"--junitxml={report}"]
    command += ["-o", "asyncio_default_fixture_loop_scope=function"]
    environment = {name: value for name, value in os.environ.items() if name in ("PATH", "HOME")}
    if "database" in suite:
        environment["SUITE_URL"] = f"redis://127.0.0.1:{port}/{suite['database']}"
    environment |= suite.get("environment", {})
    command += suite["arguments"]
    with log.open("w") as output:
        done = subprocess.run(command, cwd=source, env=environment, stdout=output, stderr=output, check=False)
    return done.returncode in (0, 1) and judge(report, suite["passes_min"])


def main() -> None:
    """Run all suites, and exit with 1 unless each went as expected."""
    suites = {source_of(package): PLAN["suites"][package] for package in sys.argv[1:] or PLAN["suites"]}
    for source, suite in suites.items():
        _add_plugins(source, suite)
    _leave_network()
    with redis_nodes(FOLDER, first_port=NODE_PORT):
        results = [_run_suite(source, suite, "zephyrcache", NODE_PORT) for source, suite in suites.items()]
    with redis_server(FOLDER) as port:
        results += [
            _run_suite(source, suite, "redis-server", port) for source, suite in suites.items() if "database" in suite
        ]
    sys.exit(0 if all(results) else 1)


if __name__ == "__main__":
    main()
