"""The import paths of earlier releases."""

import subprocess
import sys
from importlib import import_module

import pytest

from zephyr.compat.modules import SUCCESSORS

MODULES_OF_7668EAA = """
chaos chaos.checkers chaos.claims_scenarios chaos.cluster_scenarios chaos.convergence chaos.drivers
chaos.drivers.containers chaos.drivers.http chaos.drivers.namespaces chaos.drivers.processes chaos.drivers.simulated
chaos.episode chaos.etcd_model chaos.fault_scenarios chaos.faults chaos.gossip_scenarios chaos.gossip_world
chaos.history chaos.load chaos.network chaos.recorded chaos.repeat chaos.report chaos.simulate chaos.simulator
chaos.watch chaos.zones addresses api api.assets api.backend api.batch api.conditions api.connection api.contract
api.debug api.errors api.events api.gather api.health api.http api.openapi api.pages api.parser api.response api.scan
cli cli.chaos cli.client cli.doctor cli.faults cli.health cli.operators cli.output cli.settings cli.top cli.values
clock config container demo doctor errors etcd etcd.client etcd.embedded etcd.lease etcd.registration events gossip
gossip.broadcasts gossip.certificate gossip.discovery gossip.dns gossip.duplicates gossip.exits gossip.messages
gossip.outbox gossip.phi gossip.suspicion gossip.swim gossip.table gossip.timers gossip.udp gossip.wire limits log
machine membership membership.cluster membership.exchange membership.orders membership.ownership membership.policy
membership.proposals membership.record metrics model node peer peer.connection peer.link peer.tcp peer.wire process
readiness replication replication.catch_up replication.compare replication.coordinator replication.departed
replication.fast_path replication.frames replication.hints replication.promises replication.reads replication.replica
replication.requests replication.routes replication.skew replication.survey replication.transfer replication.updates
replication.writes request_counts ring ring.plan ring.ring ring.slots ring.transition runtime store store.deadlines
store.digest store.eviction store.hotkeys store.record store.store tasks tracing wire
"""


def python(*arguments):
    return subprocess.run([sys.executable, *arguments], capture_output=True, text=True, check=True).stdout


def test_every_module_of_the_last_release_and_every_successor_can_be_imported():
    successors = [name for names in SUCCESSORS.values() for name in names]
    for name in (*MODULES_OF_7668EAA.split(), *SUCCESSORS, *successors):
        assert import_module(f"zephyr.{name}").__file__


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


def test_a_submodule_is_imported_without_the_successors_of_its_package():
    assert python("-c", "import sys; from zephyr.runtime import supervisor; print('grpc' in sys.modules)") == "False\n"
