"""What mypyc compiles without a complaint, although the result fails or differs at run time."""

import ast
import contextlib
import runpy
import subprocess
import sys
from functools import cached_property
from importlib import import_module
from pathlib import Path

import pytest
from msgspec import Struct

from zephyr.errors import RequestError

ROOT = Path(__file__).parents[2]


@pytest.fixture(scope="module")
def statements():
    """The top-level statements of all compiled modules, each with its module."""
    with contextlib.chdir(ROOT):
        paths = runpy.run_path("setup.py")["compiled_sources"]()
    assert "zephyr/replication/writes.py" in paths
    modules = {path: import_module(path.removesuffix(".py").replace("/", ".")) for path in paths}
    return [(module, node) for path, module in modules.items() for node in ast.parse((ROOT / path).read_text()).body]


@pytest.fixture(scope="module")
def classes(statements):
    return [getattr(module, node.name) for module, node in statements if isinstance(node, ast.ClassDef)]


def begins_with_float(value):
    return type(value) is tuple and len(value) > 0 and (type(value[0]) is float or begins_with_float(value[0]))


def test_no_compiled_module_declares_a_struct(classes):
    """msgspec would see other annotations than those in the source, and so check less."""
    assert [kind for kind in classes if issubclass(kind, Struct)] == []


def test_no_compiled_class_has_a_cached_property(classes):
    """Its instances have no `__dict__` to keep the value in."""
    assert [kind for kind in classes if cached_property in map(type, vars(kind).values())] == []


def test_a_final_tuple_of_floats_declares_no_fixed_length(statements):
    """Otherwise each use raises NameError (mypy 2.5.0). Declare it as `Final[tuple[float, ...]]`."""
    found = [
        f"{module.__name__}.{node.target.id}"
        for module, node in statements
        if isinstance(node, ast.AnnAssign)
        and begins_with_float(getattr(module, node.target.id, None))
        and "..." not in ast.unparse(node.annotation)
    ]
    assert found == []


def test_no_compiled_exception_inherits_weak_references_from_an_interpreted_class(classes):
    """mypyc (2.5.0) puts its `__dict__` in their place, and the garbage collector crashes on a cycle that holds one.

    Give the interpreted base `__slots__ = ()`.
    """
    bases = {base for kind in classes if issubclass(kind, BaseException) for base in kind.__mro__} - {*classes}
    assert RequestError in bases
    assert [base for base in bases if base.__weakrefoffset__] == []


@pytest.mark.nightly
def test_no_type_error_stops_the_compiler_on_macos():
    with contextlib.chdir(ROOT):
        build = runpy.run_path("setup.py")
        arguments = [*build["MYPY_FLAGS"], *build["compiled_sources"]()]
        subprocess.run([sys.executable, "-m", "mypy", "--platform", "darwin", *arguments], check=True)
