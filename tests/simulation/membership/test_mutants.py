"""Mutants: with one safeguard of membership taken away, a named scenario must turn red, or it shows nothing."""

from collections.abc import Callable
from dataclasses import dataclass
from math import inf

import pytest
from msgspec.structs import replace

from tests.simulation.membership import (
    test_cluster_identity,
    test_cluster_versions,
    test_joins_and_removals,
    test_outages,
    test_partitions,
    test_ring_changes,
    test_stale_owners,
)
from tests.simulation.replication import test_flushes
from tests.support.simulation.membership import seeded_cluster
from zephyr.chaos.sim.world.simulator import Simulation
from zephyr.etcd.lease import EtcdMembership
from zephyr.membership import additions, admin_commands, reconciler
from zephyr.membership.founding import RingFounder
from zephyr.membership.majority_check import MajorityCheck
from zephyr.membership.ownership import OwnershipLease
from zephyr.membership.policy import MemberFacts, Rule, rule_for
from zephyr.membership.proposals import RingProposer
from zephyr.membership.reconciler import Reconciler
from zephyr.membership.removals import MemberRemovals
from zephyr.membership.trust import ClusterTrust
from zephyr.node import Node
from zephyr.protocol.identity import ClusterIdentity
from zephyr.replication.coordinator import Coordinator
from zephyr.replication.placement import PlacementCache
from zephyr.replication.repair.rebalancing import Rebalancing
from zephyr.replication.replica import Replica
from zephyr.replication.writes import QuorumWrite
from zephyr.ring.record import Place, ReplicationConfig, RingRecord, first_record
from zephyr.store.flush_marks import FlushMarks
from zephyr.store.record import VERSION_ZERO


def started(scenario: Callable[[Simulation], None]) -> Callable[[], None]:
    """Run a scenario on a fresh cluster."""
    return lambda: scenario(seeded_cluster())


@dataclass
class Mutant:
    """The replaced attribute, its replacement, and the scenario that must turn red."""

    owner: object
    name: str
    replacement: object
    scenario: Callable[[], None]


# --- the record -----------------------------------------------------------------------------------------

VERSION = RingRecord.__dict__["version"].func
RECONCILE = Reconciler.reconcile


def younger_cluster_wins(record):
    return record.created_unix_ms.to_bytes(6, "big") + VERSION(record)[6:]


def higher_number_wins(record):
    return VERSION(record)[:6] + record.number.to_bytes(4, "big") + VERSION(record)[-6:]


def takes_any_record(reconciling, record, _now):
    if record is not None and record is not reconciling.record:
        reconciling.record, reconciling._due_s = record, -inf
    return []


def makes_its_own_ring(reconciling, connected, now, *, is_asking):
    if reconciling.record is None:
        place = Place(reconciling.settings.id, 1.0, "", 0)
        reconciling.learn(first_record(now.unix_ms, [place], ReplicationConfig(3, 64), place.id, "alone"), now)
    return RECONCILE(reconciling, connected, now, is_asking=is_asking)


# --- proposals ------------------------------------------------------------------------------------------


def removes_the_unregistered(facts: MemberFacts) -> Rule:
    rule = rule_for(facts)
    return rule._replace(proposal="let go") if facts.in_ring and facts.etcd == "absent" else rule


def removes_without_a_question(_proposer, _record, wanted, _now, **_):
    return [], [node_id for node_id, proposal in wanted.items() if proposal != "add"], []


IS_STEP_OVER, ADVANCE = RingProposer._is_step_over, RingRecord.advance


def waits_for_no_copy(proposer, record, now):
    return record.step == "copy" or IS_STEP_OVER(proposer, record, now)


def skips_the_switch(record, by):
    following = ADVANCE(record, by)
    return ADVANCE(following, by) if following.step == "switch" else following


# --- ownership ------------------------------------------------------------------------------------------

UPDATE = OwnershipLease.update


def is_always_an_owner(ownership, record, now, **options):
    UPDATE(ownership, record, now, **options)
    ownership.until_s = inf


def never_refetches(ownership, record, now, **options):
    ownership._held = None
    return UPDATE(ownership, record, now, **options)


def trusts_its_lease(_ownership, etcd, _record):
    return etcd.lease_deadline_s or -inf


# --- data -----------------------------------------------------------------------------------------------

REFUSAL = Replica.refusal
USE, COMPUTE, BEGIN = Coordinator.use, PlacementCache._compute, QuorumWrite.begin


def serves_older_rings(replica, slot, version, now, *key):
    return REFUSAL(replica, slot, max(version, replica.version), now, *key)


def has_no_second_group(placements, owners, _second):
    return COMPUTE(placements, owners, ())


def writes_to_the_second_group_alone(write, now):
    """While data is copied, the second group are the new owners."""
    if write.placement.second:
        write.need = write.placement.second_need(write.request.quorum)
        write.placement = COMPUTE(write.context.placements, write.placement.second, ())
    BEGIN(write, now)


def reads_the_second_group(coordinator, ring, version, second=None):
    USE(coordinator, *((ring, version) if second is None else (second, version, ring)))


# --- etcd -----------------------------------------------------------------------------------------------

ON_FAILED = EtcdMembership.on_failed


def takes_a_refusal_for_silence(etcd, event, now):
    return ON_FAILED(etcd, replace(event, definite=False), now)


MUTANTS = {
    "the younger cluster wins": Mutant(
        RingRecord, "version", property(younger_cluster_wins),
        started(test_outages.test_the_older_cluster_wins_over_a_ring_that_began_in_the_wiped_etcd),
    ),
    "the cluster version does not order records": Mutant(
        RingRecord, "version", property(higher_number_wins),
        test_cluster_versions.test_a_record_of_the_old_version_with_a_higher_number_does_not_undo_the_upgrade,
    ),
    "any cluster id is admitted": Mutant(
        ClusterIdentity, "admits", lambda *_, **__: True,
        lambda: test_cluster_identity.test_a_node_at_a_foreign_address_joins_its_own_cluster("up", "ab"),
    ),
    "etcd does not overrule a stranger": Mutant(
        ClusterTrust, "contradiction", lambda *_: None,
        lambda: test_cluster_identity.test_a_node_that_believed_a_stranger_exits_when_it_reads_etcd("ab"),
    ),
    "an older record is taken": Mutant(
        Reconciler, "learn", takes_any_record,
        started(test_outages.test_the_older_cluster_wins_over_a_ring_that_began_in_the_wiped_etcd),
    ),
    "a node without etcd makes a ring of its own": Mutant(
        Reconciler, "reconcile", makes_its_own_ring,
        test_outages.test_nodes_that_start_without_etcd_make_no_cluster_of_their_own,
    ),
    "a record that etcd lost is not written again": Mutant(
        EtcdMembership, "ring_version", b"\xff" * 16,
        lambda: test_outages.test_a_wiped_etcd_gets_the_ring_back(seeded_cluster(), is_away=False),
    ),
    "a deserted ring is never replaced": Mutant(
        RingFounder, "take_over", lambda *_, **__: None,
        started(test_joins_and_removals.test_nodes_with_new_names_take_over_a_ring_whose_members_are_no_longer_listed),
    ),
    "a minority removes members": Mutant(
        MajorityCheck, "has_enough_answers", lambda *_: True,
        lambda: test_partitions.test_only_the_majority_serves_in_a_long_partition("etcd with the minority"),
    ),
    "a member whose lease ended is removed though it is heard": Mutant(
        reconciler, "rule_for", removes_the_unregistered,
        started(test_joins_and_removals.test_a_member_that_cannot_register_keeps_its_place),
    ),
    "nobody is asked before a removal": Mutant(
        MemberRemovals, "_removed", removes_without_a_question,
        started(test_outages.test_a_node_that_was_alone_removes_nobody_when_it_hears_the_others_again),
    ),
    "newcomers are added one by one": Mutant(
        additions, "JOIN_PAUSE_S", 0.0,
        started(test_joins_and_removals.test_nodes_that_start_together_are_added_in_one_change),
    ),
    "the last members are removed before they said goodbye": Mutant(
        MemberRemovals, "_has_ended", lambda *_: True,
        started(test_joins_and_removals.test_a_cluster_restarts_at_once_after_all_its_members_left),
    ),
    "a lost quorum waits for the dead to restart": Mutant(
        Reconciler, "_is_quorum_lost", lambda _: False,
        test_joins_and_removals.test_of_two_nodes_the_other_serves_again_about_a_second_after_a_process_ended,
    ),
    "a node that hears nobody trusts itself": Mutant(
        Reconciler, "_check_isolation", lambda *_: [],
        started(test_outages.test_a_node_that_reaches_etcd_and_hears_nobody_is_not_ready),
    ),
    "a node is always an owner": Mutant(
        OwnershipLease, "update", is_always_an_owner,
        test_stale_owners.test_a_long_lease_confirms_no_node_that_is_cut_off,
    ),
    "a lease is enough to be an owner": Mutant(
        OwnershipLease, "_by_etcd", trusts_its_lease,
        test_stale_owners.test_a_long_lease_does_not_confirm_one_of_two_nodes_that_is_cut_off,
    ),
    "a pause is never noticed": Mutant(
        OwnershipLease, "was_paused", lambda *_: False,
        test_stale_owners.test_a_node_that_was_paused_compares_with_etcd_before_it_trusts_its_lease,
    ),
    "a node that was removed and is back does not refetch": Mutant(
        OwnershipLease, "update", never_refetches,
        test_stale_owners.test_a_node_that_missed_its_own_removal_and_return_refetches_its_data,
    ),
    "a request by an older ring is served": Mutant(
        Replica, "refusal", serves_older_rings,
        started(test_stale_owners.test_a_write_by_an_older_ring_reaches_every_owner_of_the_newer_one),
    ),
    "copying ends before the data is copied": Mutant(
        RingProposer, "_is_step_over", waits_for_no_copy,
        test_ring_changes.test_reads_and_writes_go_on_while_new_members_copy_for_long,
    ),
    "the switch is skipped": Mutant(
        RingRecord, "advance", skips_the_switch,
        test_ring_changes.test_members_that_learn_late_of_a_step_read_what_the_others_write,
    ),
    "the owners before get no write during the switch": Mutant(
        PlacementCache, "_compute", has_no_second_group,
        test_ring_changes.test_members_that_learn_late_of_a_step_read_what_the_others_write,
    ),
    "the owners before get no write while data is copied": Mutant(
        QuorumWrite, "begin", writes_to_the_second_group_alone,
        test_ring_changes.test_reads_and_writes_go_on_while_new_members_copy_for_long,
    ),
    "the new owners get no write while data is copied": Mutant(
        PlacementCache, "_compute", has_no_second_group,
        test_ring_changes.test_new_members_get_the_writes_that_come_after_they_copied_a_slot,
    ),
    "the new owners are read while data is copied": Mutant(
        Coordinator, "use", reads_the_second_group,
        test_ring_changes.test_reads_and_writes_go_on_while_new_members_copy_for_long,
    ),
    "a replica that has not copied its data counts": Mutant(
        Rebalancing, "is_in_sync", lambda *_: True,
        started(test_ring_changes.test_restarted_members_do_not_answer_for_keys_that_they_have_still_to_copy),
    ),
    "a flush does not wait for silent members": Mutant(
        admin_commands, "confirmed_for_s", lambda _: -inf,
        test_flushes.test_a_flush_waits_for_a_member_that_is_called_dead_but_still_serves,
    ),
    "a store accepts records that are older than a flush": Mutant(
        FlushMarks, "version", lambda *_: VERSION_ZERO,
        started(test_flushes.test_a_write_that_a_replica_missed_is_not_handed_over_after_a_flush),
    ),
    "a leaving node is ready": Mutant(
        Node, "readiness", lambda _: (),
        started(test_joins_and_removals.test_a_leaving_node_serves_until_its_shutdown_delay_is_over),
    ),
    "a read-only etcd is called unreachable": Mutant(
        EtcdMembership, "on_failed", takes_a_refusal_for_silence,
        started(test_outages.test_an_etcd_that_refuses_to_write_changes_nothing_and_a_restarted_member_keeps_its_place),
    ),
}  # fmt: skip


@pytest.mark.nightly(but=["a lease is enough to be an owner"])
@pytest.mark.parametrize("name", MUTANTS)
def test_a_scenario_turns_red(monkeypatch, name):
    mutant = MUTANTS[name]
    with monkeypatch.context() as changed:
        changed.setattr(mutant.owner, mutant.name, mutant.replacement)
        with pytest.raises((AssertionError, pytest.fail.Exception)):
            mutant.scenario()
