"""The fixture `zephyr_url` in an application's own run of pytest, with both distributions installed."""

import sys

import pytest

from tests.support.clients.lone_client import ROOT, build, python_example, run
from tests.support.waiting import WAIT_MAX_S
from zephyr.client import Client
from zephyr.client.testing import redirect

EMPTY = """
import importlib, pytest

@pytest.mark.parametrize("name", ["zephyr.client", "zephyr_client"] * 10)
def test_empty(name, zephyr_url, request):
    client = importlib.import_module(name).Client
    with client(timeout=60) as cache, client(zephyr_url, database=15, timeout=60) as other:
        assert (cache.incr("k"), other.incr("k")) == (1, 1)
        for number in range(3):  # Together, far more than an hour allows.
            cache.flush(f"{request.node.name}:{number}")
"""
APPLICATION = """
import asyncio, importlib, os, pytest

packages = [importlib.import_module(name) for name in PACKAGES]
clients = [(item.Client(timeout=60), item.AsyncClient(timeout=60)) for item in packages]
explicit = [item.Client(os.environ["ZEPHYR_URL"], timeout=60) for item in packages]

def seen():
    calls = [(cache.get_or_set("k", lambda: "mock"), later.get_or_set("k", lambda: "mock")) for cache, later in clients]
    return {value for found, call in calls for value in (found, asyncio.run(call))}

def test_before():
    assert seen() == {b"real"}

def test_during(zephyr_url, monkeypatch):
    monkeypatch.delenv("ZEPHYR_URL")
    assert seen() == {b"mock"}
    assert {item.Client(url, timeout=60).get("k") for item in packages for url in (zephyr_url, None)} == {b"mock"}
    assert {cache.get("k") for cache in explicit} == {b"real"}

def test_after(monkeypatch):
    monkeypatch.setenv("ZEPHYR_URL", "http://127.0.0.1:1")
    assert seen() == {b"real"}
"""
UNUSED = """
import sys

def test_unused():
    ours = {name for name in sys.modules if name.startswith("zephyr.")}
    assert ours == {"zephyr._pytest_plugin"}
"""


@pytest.fixture(scope="module")
def lone_package(tmp_path_factory):
    """Return a folder in which pip has installed the lone client."""
    folder = tmp_path_factory.mktemp("lone")
    run(sys.executable, "-m", "pip", "install", "--no-index", "--target", folder / "site", build(folder))
    return str(folder / "site")


def run_pytest(folder, tests, *arguments, **environment):
    (folder / "test_application.py").write_text(tests)
    return run(sys.executable, "-m", "pytest", *arguments, cwd=folder, env=environment)


@pytest.mark.nightly
def test_each_test_gets_an_empty_cache_for_either_import(lone_package, tmp_path):
    assert " 20 passed" in run_pytest(tmp_path, EMPTY, PYTHONPATH=lone_package, ZEPHYR_URL="http://127.0.0.1:1")


@pytest.mark.nightly
def test_clients_that_were_made_at_import_use_the_tests_node_only_during_the_test(lone_package, lone_node, tmp_path):
    with Client(lone_node.http, timeout=WAIT_MAX_S) as real:
        real.set("k", "real")
        tests = f"PACKAGES = ['zephyr.client', 'zephyr_client']{APPLICATION}"
        assert " 3 passed" in run_pytest(tmp_path, tests, PYTHONPATH=lone_package, ZEPHYR_URL=lone_node.http)
        assert real.get("k") == b"real"


def test_an_outage_of_the_real_cluster_does_not_keep_a_test_from_its_node(lone_node, monkeypatch):
    monkeypatch.setenv("ZEPHYR_URL", "http://127.0.0.1:1")
    monkeypatch.setattr("zephyr.client._routing.circuit_breaker.SLOW_SHARE", 0)
    monkeypatch.setattr("zephyr.client._routing.circuit_breaker.Outage._probe", lambda *_: (step for step in ()))
    with Client(timeout=WAIT_MAX_S) as cache:
        cache.get_or_set("outage", lambda: "uncached")
        with redirect(lone_node.http):
            assert cache.get_or_set("outage", lambda: "cached") == cache.get("outage") == b"cached"


def test_a_run_that_does_not_use_it_imports_nothing_else_of_ours(tmp_path):
    assert " 1 passed" in run_pytest(tmp_path, UNUSED)


@pytest.mark.nightly
def test_the_manuals_test_gets_an_empty_node_each_time(tmp_path):
    tests = python_example("docs/python.md", "Testing") + "\ntest_again = test_counter\n"
    assert " 2 passed" in run_pytest(tmp_path, tests, ZEPHYR_URL="http://127.0.0.1:1")


def test_the_manuals_fixture_does_the_same_with_a_node_from_elsewhere(lone_node, tmp_path):
    (tmp_path / "conftest.py").write_text((ROOT / "examples/conftest.py").read_text())
    tests = python_example("docs/python.md", "Testing")
    tests += "\ntest_again = test_counter\n"
    variables = {"TEST_CACHE_URL": lone_node.http, "ZEPHYR_URL": "http://127.0.0.1:1"}
    assert " 2 passed" in run_pytest(tmp_path, tests, "-p", "no:zephyrcache", **variables)
