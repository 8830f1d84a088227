"""The import paths of earlier releases."""

import subprocess
import sys
from importlib import import_module

import pytest

from tools.public_names import IMPORT_PATHS, released_import_paths
from zephyr.compat.modules import SUCCESSORS


def python(*arguments):
    return subprocess.run([sys.executable, *arguments], capture_output=True, text=True, check=True).stdout


def test_every_module_of_every_release_and_every_successor_can_be_imported():
    successors = [f"zephyr.{name}" for old, names in SUCCESSORS.items() for name in (old, *names)]
    for name in (*IMPORT_PATHS.read_text().split()[1::2], *successors):
        assert import_module(name).__file__


@pytest.mark.thorough
def test_the_list_has_the_modules_of_every_release():
    assert IMPORT_PATHS.read_text() == released_import_paths(), "run make names"


@pytest.mark.parametrize(
    ("old", "new", "name"),
    [
        ("model", "protocol.model", "Member"),
        ("runtime", "runtime.runtime", "Runtime"),
        ("api.http", "api.server", "HttpApi"),
        ("gossip.wire", "protocol.keyring", "Keyring"),
        ("store.store", "store.ghosts", "GHOSTS_OF_SLOT_MAX"),
    ],
)
def test_an_old_path_gives_the_same_object(old, new, name):
    assert getattr(import_module(f"zephyr.{old}"), name) is getattr(import_module(f"zephyr.{new}"), name)
    assert not hasattr(import_module(f"zephyr.{old}"), "no_such_name")


@pytest.mark.slow
def test_a_moved_program_still_runs():
    assert "--rate" in python("-m", "zephyr.chaos.load", "--help")


def test_a_submodule_is_imported_without_the_successors_of_its_package():
    assert python("-c", "import sys; from zephyr.runtime import supervisor; print('grpc' in sys.modules)") == "False\n"
