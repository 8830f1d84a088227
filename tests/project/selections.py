"""Finds the tests that each of many pytest commands selects. One process does it, so each module is imported once.

    python tests/project/selections.py FILE

FILE has a JSON list of groups of commands. A command says whether it runs on the wheel, and has its arguments. The list
is replaced by one with all tests that exist, those that are not for the night, and then the tests of each group.
"""

import functools
import json
import shlex
import sys
from importlib import import_module
from pathlib import Path

import pytest


class WholeModule(pytest.File):
    """Stands for a module of the Redis clients, whose libraries this environment lacks."""

    def collect(self):
        item = pytest.Function.from_parent(self, name="all", callobj=lambda: None)
        for marker in ("clients", "nightly"):
            if f"pytest.mark.{marker}" in self.path.read_text().partition("\npytestmark = ")[2].partition("\n\n")[0]:
                item.add_marker(marker)
        yield item


class Selection:
    def __init__(self, *, ignores_nothing: bool) -> None:
        self.tests: list[str] = []
        self._ignores_nothing = ignores_nothing

    @pytest.hookimpl(tryfirst=True)
    def pytest_ignore_collect(self, collection_path):
        is_folder_of_tests = collection_path.parent.name == "tests" or (collection_path / "__init__.py").exists()
        is_wanted = collection_path.suffix == ".py" or is_folder_of_tests
        return False if self._ignores_nothing and is_wanted else None

    @pytest.hookimpl(tryfirst=True)
    def pytest_pycollect_makemodule(self, module_path, parent):
        return WholeModule.from_parent(parent, path=module_path) if module_path.parent.name == "redis_clients" else None

    def pytest_collection_finish(self, session):
        # Each further collection escapes the backslashes of an id once more.
        self.tests = [item.nodeid.replace("\\", "") for item in session.items]


@functools.cache
def select(arguments: str, *, is_on_wheel: bool = False, ignores_nothing: bool = False) -> list[str]:
    import_module("tests.support.tiers").IS_COMPILED = is_on_wheel
    selection = Selection(ignores_nothing=ignores_nothing)
    again = ["-W", "ignore::pytest.PytestAssertRewriteWarning"]
    status = pytest.main(["--collect-only", "-qq", *again, *shlex.split(arguments)], [selection])
    assert status == pytest.ExitCode.OK, f"pytest {arguments}: {status!r}"
    return selection.tests


if __name__ == "__main__":
    sys.path[0] = str(Path.cwd())  # As with `python -m pytest`.
    file = Path(sys.argv[1])
    tiers = import_module("tests.support.tiers")
    parts = ",".join(tiers.BUILDS + tiers.TOOLS)
    found = [select(f"--tier {names}:{parts}", ignores_nothing=True) for names in ("all", "quick,ci")]
    found += [
        [test for wheel, arguments in commands for test in select(arguments, is_on_wheel=bool(wheel))]
        for commands in json.loads(file.read_text())
    ]
    file.write_text(json.dumps(found))
