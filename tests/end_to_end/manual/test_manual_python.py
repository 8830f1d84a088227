"""The examples of the pages about the Python client run as they are written, with the installed `zephyr_client`.

test_pytest_fixture.py has those about testing, and test_cached_frameworks.py those that need FastAPI or Flask.
"""

import asyncio
import doctest
import errno
import logging
import re
import runpy
import socket
import subprocess
import sys
from datetime import date
from decimal import Decimal
from types import ModuleType, SimpleNamespace

import pytest
from aiohttp.test_utils import TestClient, TestServer

from tests.support.clients.lone_client import refusing_url, run
from tests.support.manual import FENCE, ROOT, assert_shown, blocks, on_these, section, steps, typed
from tests.support.waiting import block_until
from zephyr.local.etcd import free_port

WEB = "docs/web-application.md"


@pytest.fixture
def shop(cache, monkeypatch):
    """Yield the names of the module that the examples build up. Its warnings are printed, as at a terminal."""
    module = ModuleType("shop")
    monkeypatch.setitem(sys.modules, "shop", module)
    terminal = logging.StreamHandler(SimpleNamespace(write=lambda text: sys.stdout.write(text)))  # noqa: PLW0108  # doctest swaps it
    terminal.setLevel(logging.WARNING)
    monkeypatch.setattr(logging.getLogger("zephyr_client"), "handlers", [terminal])
    yield vars(module)
    module.cache.close()


@pytest.mark.parametrize("missing", ["", "pydantic", "msgspec", "pydantic msgspec"])
def test_the_guide_shows_the_real_output_of_all_its_code(shop, lone_node, capsys, monkeypatch, missing):
    page = (ROOT / "docs/python.md").read_text().partition("\n## Testing\n")[0]
    for library in missing.split():
        monkeypatch.setitem(sys.modules, library, None)
    if missing == "pydantic msgspec":  # The section says that it needs one of them.
        page = page.replace(section("docs/python.md", "Typed results"), "")
    page = on_these([lone_node], page).replace("Errno 111", f"Errno {errno.ECONNREFUSED}")
    runner, printed = doctest.DocTestRunner(verbose=False), ""
    with refusing_url() as nobody:
        for _, language, code in FENCE.findall(page.replace("http://127.0.0.1:8099", nobody)):
            if language == "python":
                assert not printed, "the page does not show this output"
                exec(code, shop)  # noqa: S102  # the manual's own
                printed = capsys.readouterr().out
            elif language == "text":
                assert printed == code
                printed = ""
            elif language == "pycon":
                session = doctest.DocTestParser().get_doctest(code, {}, "docs/python.md", None, 0)
                session.globs = shop
                assert not runner.run(session, clear_globs=False).failed, capsys.readouterr().out
    assert (runner.tries, printed) == (page.count("\n>>> "), "")
    if "Invoice" in shop:
        invoice, surplus = shop["Invoice"], {"due": date(2026, 5, 31), "total": Decimal(1), "unknown": 1}

        @shop["cache"].cached(typed=True)
        def lossy() -> invoice:
            return surplus

        assert (lossy(), lossy.stats().errors) == (surplus, 1)


def is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@pytest.mark.nightly
def test_a_new_django_project_serves_a_cached_view_until_it_is_cleared(cache, lone_node, tmp_path):
    run(sys.executable, "-m", "django", "startproject", "shop", tmp_path)
    with (tmp_path / "shop/settings.py").open("a") as settings:
        settings.write(on_these([lone_node], blocks(WEB, "Django", "python")[0]))
    (tmp_path / "shop/urls.py").write_text(blocks(WEB, "Caching a view", "python")[0])
    port = free_port()
    session = on_these([lone_node], "".join(blocks(WEB, "Caching a view", "console"))).replace(":8000/", f":{port}/")
    pages = []
    with subprocess.Popen([sys.executable, "manage.py", "runserver", "--noreload", str(port)], cwd=tmp_path) as server:
        try:
            block_until(lambda: is_listening(port))
            for command, shown in steps(session):
                [(printed, code)] = typed([command], cwd=tmp_path)
                assert code == 0, printed
                assert_shown(shown, printed, [r"\d\d:\d\d:\d\d\.\d+"])
                pages += re.findall("Rendered .*", printed)
        finally:
            server.kill()
    first, second, third = pages
    assert first == second != third


async def test_the_web_application_makes_a_report_once_and_survives_a_missing_node(cache, lone_node):
    example = runpy.run_path(str(ROOT / "examples/web_application.py"))
    made = []

    async def make_report(name):
        made.append(name)
        await asyncio.sleep(0.2)
        return f"report {name}"

    example["application"].__globals__["make_report"] = make_report
    with refusing_url() as nobody:
        async with TestClient(TestServer(example["application"]([nobody, lone_node.http]))) as client:

            async def ask():
                async with client.get("/reports/a%2Fb") as answer:
                    return answer.status, await answer.json()

            assert set(await asyncio.gather(*(ask() for _ in range(5)))) == {(200, "report a/b")}
            assert await ask() == (200, "report a/b")
    assert made == ["a/b"]
