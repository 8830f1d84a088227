"""The fixture `zephyr_url` in an application's own run of pytest, with both distributions installed."""

import sys

import pytest
from lone_client import build, python_example, run

pytestmark = pytest.mark.thorough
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
UNUSED = """
import sys

def test_unused():
    ours = {name for name in sys.modules if name.startswith("zephyr.")}
    assert ours == {"zephyr._pytest_plugin", "zephyr.compat", "zephyr.compat.modules"}  # The package imports those.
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


def test_each_test_gets_an_empty_cache_for_either_import(lone_package, tmp_path):
    assert " 20 passed" in run_pytest(tmp_path, EMPTY, PYTHONPATH=lone_package, ZEPHYR_URL="http://127.0.0.1:1")


def test_a_run_that_does_not_use_it_imports_nothing_else_of_ours(tmp_path):
    assert " 1 passed" in run_pytest(tmp_path, UNUSED)


def test_the_manuals_fixture_does_the_same_with_a_node_from_elsewhere(lone_package, lone_node, tmp_path):
    (tmp_path / "conftest.py").write_text(python_example("docs/python.md", "With a node from elsewhere"))
    tests = python_example("docs/python.md", "Testing")
    tests += "\ntest_again = test_counter\n"
    variables = {"PYTHONPATH": lone_package, "TEST_CACHE_URL": lone_node.http}
    assert " 2 passed" in run_pytest(tmp_path, tests, "-p", "no:zephyrcache", **variables)
