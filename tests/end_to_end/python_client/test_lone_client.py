"""The distribution `zephyrcache-client`, built and installed as users do, against a real node."""

import os
import pty
import runpy
import subprocess
import sys
import sysconfig
import tarfile
import zipfile
from email import message_from_bytes

import pytest

import zephyr
from tests.support.clients.lone_client import LIKE_WINDOWS, ROOT, assemble, build, install, run
from tests.support.waiting import WAIT_MAX_S

PACKAGES = "from importlib.metadata import distributions; print(*sorted(item.name for item in distributions()))"
BLOCKING = """
import pkgutil, importlib, zephyr_client
for module in pkgutil.walk_packages(zephyr_client.__path__, "zephyr_client."):
    if {"asynchronous", "connector", "loop_driver", "django", "otel"}.isdisjoint(module.name.split(".")):
        importlib.import_module(module.name)
with zephyr_client.Client(sys.argv[1], timeout=60) as cache:
    cache.set("lone", "v", ttl="1m")
    assert [cache.get("lone"), cache.get("lone"), cache.get_many(["lone"])] == [b"v", b"v", {"lone": b"v"}]
try:
    zephyr_client.AsyncClient
except ImportError as error:
    print(zephyr_client.__version__, error)
"""
ASYNCHRONOUS = """
import asyncio, socket, sys, zephyr_client

async def main():
    async with zephyr_client.AsyncClient(sys.argv[1], timeout=60) as cache:
        await cache.set("lone", "v")
        assert await asyncio.gather(*(cache.get("lone") for _ in range(120))) == [b"v"] * 120
    with socket.create_server(("127.0.0.1", 0)) as silent:
        async with zephyr_client.AsyncClient(str(silent.getsockname()[1]), timeout=0.05, retries=0) as cache:
            try:
                await cache.get("lone")
            except zephyr_client.UnavailableError as error:
                print(error)

asyncio.run(main())
"""
TYPED = """
import dataclasses, datetime, decimal, sys, zephyr_client

@dataclasses.dataclass
class Sale:
    day: datetime.date
    total: decimal.Decimal
    receipt: bytes

@zephyr_client.Client(sys.argv[1], timeout=60).cached(typed=True)
def sales(name: str) -> list[Sale]:
    return [Sale(datetime.date(2026, 5, 1), decimal.Decimal("1.50"), b"\\xff")]

assert sales(sys.argv[2]) == sales(sys.argv[2]) == sales.__wrapped__("")
print(sales.stats().hits)
"""
EXAMPLE = """
import asyncio, runpy, sys
from aiohttp.test_utils import TestClient, TestServer

async def main():
    async with TestClient(TestServer(runpy.run_path(sys.argv[2])["application"](sys.argv[1:2]))) as client:
        print(await (await client.get("/reports/42")).json())

asyncio.run(main())
"""


@pytest.fixture(scope="module")
def wheel(tmp_path_factory):
    return build(tmp_path_factory.mktemp("dist"))


def find_python(version):
    found = subprocess.run([ROOT / "deploy/find-python.sh", version], capture_output=True, text=True, check=False)
    return found.stdout.strip() or pytest.skip(f"PYTHON {version} IS MISSING: the client was not tried on it")


def test_the_wheel_is_pure_has_no_dependency_and_shares_no_file_with_the_server(wheel):
    assert wheel.name == f"zephyrcache_client-{zephyr.__version__}-py3-none-any.whl"
    information = f"zephyrcache_client-{zephyr.__version__}.dist-info"
    with zipfile.ZipFile(wheel) as archive:
        names, metadata = archive.namelist(), message_from_bytes(archive.read(f"{information}/METADATA"))
    assert {name.partition("/")[0] for name in names} == {"zephyr_client", information}
    assert "zephyr_client/py.typed" in names
    assert [name for name in names if "copy" in name or "entry_points" in name] == []
    assert sorted(metadata.get_all("Requires-Dist")) == [
        'aiohttp>=3.12; extra == "aiohttp"',
        'msgspec>=0.19; extra == "msgspec"',
        'opentelemetry-api>=1.35; extra == "otel"',
        'pydantic>=2.11; extra == "pydantic"',
    ]
    with tarfile.open(next(wheel.parent.glob("*.tar.gz"))) as archive:
        assert all(member.isfile() or member.isdir() for member in archive)


@pytest.mark.nightly
@pytest.mark.parametrize("version", ["3.10", sysconfig.get_python_version()])
def test_the_wheel_installs_as_one_package_and_works_without_what_windows_lacks(version, wheel, lone_node, tmp_path):
    python = install(find_python(version), tmp_path, "--no-index", wheel)
    assert run(python, "-I", "-c", PACKAGES) == "zephyrcache-client\n"
    output = run(python, "-I", "-W", "error", "-c", LIKE_WINDOWS + BLOCKING, lone_node.http)
    assert output.startswith(f"{zephyr.__version__} AsyncClient needs aiohttp")


@pytest.mark.nightly
def test_the_extra_gives_the_asynchronous_client_on_the_oldest_python_and_aiohttp(wheel, lone_node, tmp_path):
    python = install(find_python("3.10"), tmp_path, f"{wheel}[aiohttp]", "aiohttp==3.12.*")
    assert run(python, "-I", "-c", ASYNCHRONOUS, lone_node.http).endswith(": timed out\n")
    example = ROOT / "examples/web_application.py"
    assert run(python, "-I", "-c", EXAMPLE, lone_node.http, example) == "{'name': '42', 'title': 'Untitled'}\n"


@pytest.mark.nightly
def test_the_client_installs_from_a_git_url_without_symbolic_links(tmp_path):
    repository = tmp_path / "repository"
    repository.mkdir()
    git = ("git", "--git-dir", repository / ".git", "-c", "user.name=test", "-c", "user.email=test@example.com")
    run("git", "init", repository)
    run(*git, "--work-tree", ROOT, "add", "client", "zephyr", "LICENSE", ":!zephyr/chaos", cwd=ROOT)
    assert "120000" not in run(*git, "ls-files", "--format=%(objectmode)")
    run(*git, "commit", "--no-gpg-sign", "--message", "The files that the client is built from")
    python = install(sys.executable, tmp_path / "venv", f"git+file://{repository}#subdirectory=client")
    assert run(python, "-I", "-c", f"from zephyr_client import Client; {PACKAGES}") == "zephyrcache-client\n"


@pytest.mark.nightly
@pytest.mark.parametrize(("extra", "oldest"), [("pydantic", "2.11.*"), ("msgspec", "0.19.*")])
def test_either_extra_gives_typed_results_in_its_oldest_version(extra, oldest, wheel, lone_node, tmp_path):
    python = install(find_python("3.10"), tmp_path, f"{wheel}[{extra}]", f"{extra}=={oldest}")
    assert run(python, "-I", "-W", "error", "-c", TYPED, lone_node.http, extra) == "1\n"


def test_typed_results_without_an_extra_name_the_extras(lone_node, tmp_path):
    assemble(tmp_path)
    with pytest.raises(AssertionError, match=r"ImportError: typed=True needs .*zephyrcache-client\[pydantic\]"):
        run(sys.executable, "-S", "-c", TYPED, lone_node.http, "none", cwd=tmp_path)


def test_the_assembled_client_imports_only_itself_and_the_standard_library(lone_node, tmp_path):
    assemble(tmp_path)
    output = run(sys.executable, "-S", "-c", LIKE_WINDOWS + BLOCKING, lone_node.http, cwd=tmp_path)
    assert output.startswith(f"{zephyr.__version__} AsyncClient needs aiohttp")


@pytest.mark.parametrize("module", ["zephyr", "zephyr.config", "zephyr.cli.copying"])
def test_an_import_from_the_server_stops_the_build(module):
    with pytest.raises(ValueError, match=f"imports {module}, which is not among SHARED"):
        runpy.run_path(ROOT / "client/backend.py")["lone_name"](module)


def test_client_commands_work_in_a_terminal_without_what_windows_lacks(lone_node):
    commands = ["--version", "put lone v", "get lone", "scan", "members", "top --interval 100ms", "del lone"]
    program = f"""{LIKE_WINDOWS}
from zephyr.__main__ import main
for sys.argv[1:] in map(str.split, {commands}):
    assert main() == 0, sys.argv
"""
    controller, terminal = pty.openpty()
    with os.fdopen(controller), os.fdopen(terminal):
        done = subprocess.run(
            [sys.executable, "-c", program], env={**os.environ, "ZEPHYR_URL": lone_node.http}, text=True,
            stdin=terminal, stdout=terminal, stderr=subprocess.PIPE, timeout=WAIT_MAX_S, check=False,
        )  # fmt: skip
    assert done.returncode == 0, done.stderr
