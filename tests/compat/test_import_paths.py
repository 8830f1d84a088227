"""The import paths, classes and functions of earlier releases."""

import subprocess
import sys
from enum import Enum
from functools import reduce
from importlib import import_module
from random import Random
from types import SimpleNamespace

import pytest

from tools.public_names import DEFINITIONS, IMPORT_PATHS, released_definitions, released_import_paths
from tools.releases import ROOT
from zephyr.compat.moved import SUCCESSORS
from zephyr.compat.renamed import RENAMED
from zephyr.compat.renamed_attributes import RENAMED_ATTRIBUTES
from zephyr.config import Settings
from zephyr.node import Node
from zephyr.protocol.model import Instant, Member, Outcome
from zephyr.resources.ledger import MemoryLedger
from zephyr.ring.record import ReplicationConfig, first_record

DELETED = {"zephyr.api.resp.commands._tracking": {"receiver_of", "take_invalidations"}}
"""Internals that no document offered, and that have no successor."""


def python(*arguments):
    return subprocess.run([sys.executable, *arguments], capture_output=True, text=True, check=True).stdout


def test_every_module_of_every_release_and_every_successor_can_be_imported():
    successors = [f"zephyr.{name}" for old, names in SUCCESSORS.items() for name in (old, *names)]
    for name in (*IMPORT_PATHS.read_text().split()[1::2], *successors):
        assert import_module(name).__spec__.origin, f"{name} is only a folder"


def test_the_list_has_the_modules_of_every_release():
    assert IMPORT_PATHS.read_text() == released_import_paths(), "run make names"
    assert DEFINITIONS.read_text() == released_definitions(), "run make names"


def test_every_released_class_and_function_resolves_to_its_definition():
    for path, *names in map(str.split, DEFINITIONS.read_text().splitlines()):
        module, row = import_module(path), path.removeprefix("zephyr.")
        assert {name for name in names if not hasattr(module, name)} == DELETED.get(path, set()), path
        for name in set(names).difference(DELETED.get(path, ())):
            for home in (row, *SUCCESSORS.get(row, ())):
                if new_name := RENAMED.get(home, {}).get(name):
                    assert getattr(module, name) is vars(import_module(f"zephyr.{home}"))[new_name], (path, name)
                    break


def test_no_old_name_has_a_new_meaning_in_its_module():
    for path, names in RENAMED.items():
        module = import_module(f"zephyr.{path}")
        for old, new in names.items():
            assert getattr(module, old) is vars(module)[new], (path, old)


def test_each_renamed_attribute_keeps_its_old_name():
    for path, names in RENAMED_ATTRIBUTES.items():
        module, _, name = path.rpartition(".")
        owner = vars(import_module(f"zephyr.{module}"))[name]
        for old, new in names.items():
            if issubclass(owner, Enum):
                assert getattr(owner, old) is owner[new]
            else:
                holder = reduce(lambda inner, part: SimpleNamespace(**{part: inner}), reversed(new.split(".")), path)
                assert vars(owner)[old].fget(holder) == path


def test_an_attribute_is_read_and_written_by_its_old_name():
    outcome, config = Outcome(), ReplicationConfig(3, 16, 1)
    outcome.ending = b"expired"
    assert outcome.ending == outcome.removal == b"expired"
    assert first_record(1, [], config, "n1", "").shape == config


def test_the_shared_services_are_still_found_at_their_released_places():
    settings = Settings(id="n1")
    node = Node(settings, Member("n1", "a:1", "a:2", "a:3", 1), Random(1), Instant(0.0, 1), MemoryLedger(settings))
    context = node.context
    context.cluster_version.change_to(3)
    assert (node.calls.cluster_version(), node.calls.has(3), node.calls.has(4)) == (3, True, False)
    assert node.store.scheduler is context.scheduler
    assert node._control.calls is context.calls
    assert node.coordinator.updates.rounds.updater is node.coordinator.context.updater
    node.requests.is_turn_open = True
    assert context.outbox.has_output()
    node.requests.wake_by(5.0)
    assert node.requests.others_due_s == context.outbox.due_s == 5.0


def test_the_tables_point_to_modules_of_today():
    for path in {*RENAMED, *(name for names in SUCCESSORS.values() for name in names)}:
        module = import_module(f"zephyr.{path}")
        assert (module.__name__, bool(module.__file__)) == (f"zephyr.{path}", True)


@pytest.mark.parametrize(
    "program",
    [
        "from zephyr.compat.commands import release",
        "from zephyr.protocol._ledger import MODEST_HOLDERS; from zephyr.api.connection import Page",
        "from zephyr.cli import CommandError; from zephyr.api.resp.transactions import Watch",
        "import zephyr.api.resp.run.many_keys as old, zephyr.api.resp.run.execution; old.refuse",
        "from zephyr.replication.updates import rounds; rounds.Rounds",
        "import zephyr.replication.updates.rounds; zephyr.replication.updates.rounds.Rounds",
        "import zephyr.node; from zephyr.replication.jobs import Job; from zephyr.api.admission import Caller",
    ],
)
def test_an_old_import_works_as_the_first_of_a_process(program):
    assert python("-c", f"{program}; print('imported')") == "imported\n"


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


def test_a_moved_program_still_runs():
    assert "--rate" in python("-m", "zephyr.chaos.load", "--help")


def test_the_simulator_still_runs_by_its_first_name_in_a_checkout():
    command = [sys.executable, "-m", "chaos.simulate", "--scenario", "crash", "--nodes", "10", "--seeds", "1"]
    assert "1 of 1 runs of crash passed" in subprocess.check_output(command, cwd=ROOT, text=True)


def test_a_submodule_is_imported_without_the_successors_of_its_package():
    assert python("-c", "import sys; from zephyr.runtime import supervisor; print('grpc' in sys.modules)") == "False\n"
