"""Who may testify against a returning node's value: the owners that stayed, or else their heirs."""

from itertools import product
from types import SimpleNamespace

import pytest
from msgspec import ValidationError

from zephyr.config import SLOTS
from zephyr.protocol.loss_report import LossReport, as_bits, slot_set
from zephyr.replication.repair.witnesses import Witnesses, reported_since
from zephyr.ring.outage import Outage

SINCE_MS, SLOT, OTHER_SLOT = 5000, 11, 12
HERE = as_bits(slot_set([SLOT]))
BEFORE = SimpleNamespace(owners=lambda _slot: ("me", "old", "older"))


def witnesses_of(*, is_pause=True, rings=(BEFORE,)):
    return Witnesses(Outage(SINCE_MS, SINCE_MS, None, is_pause, has_lost_place=True), rings)


def test_a_witness_has_kept_its_place_has_owned_the_slot_and_has_forgotten_there():
    for node_id, has_stayed, forgotten in product(("old", "new"), (False, True), (b"", HERE)):
        witnesses = witnesses_of()
        witnesses.take(node_id, forgotten, has_stayed=has_stayed)
        is_witness = (node_id, has_stayed, forgotten) == ("old", True, HERE)
        assert witnesses.among([node_id], SLOT) == [node_id] * is_witness
        assert witnesses.among([node_id], OTHER_SLOT) == []
        assert (witnesses.heard, witnesses.may_exist) == ({node_id}, has_stayed and forgotten == HERE)


def test_an_owner_by_either_ring_of_a_change_counts():
    witnesses = witnesses_of(rings=(BEFORE, SimpleNamespace(owners=lambda _slot: ("me", "new"))))
    for node_id in ("old", "new"):
        witnesses.take(node_id, HERE, has_stayed=True)
    assert witnesses.among(["old", "new"], SLOT) == ["old", "new"]


def test_only_the_earlier_owners_must_have_answered():
    witnesses = witnesses_of()
    witnesses.take("old", b"", has_stayed=True)
    assert witnesses.has_heard_earlier(["old", "new"], SLOT)
    assert not witnesses.has_heard_earlier(["old", "older"], SLOT)


def test_heirs_testify_only_where_no_earlier_owner_is_left():
    witnesses = witnesses_of()
    for node_id, has_stayed in (("old", True), ("older", False), ("new", True)):
        witnesses.take(node_id, b"", has_stayed=has_stayed)
    assert (witnesses.may_exist, witnesses.among(["older", "new"], SLOT)) == (False, [])
    witnesses.admit_heirs((), has_etcd=True)
    assert (witnesses.may_exist, witnesses.among(["older", "new"], SLOT)) == (True, ["older", "new"])
    assert witnesses.among(["old", "new"], SLOT) == []


@pytest.mark.parametrize("has_etcd", [True, False], ids=["etcd", "no etcd"])
@pytest.mark.parametrize("is_pause", [True, False], ids=["pause", "cut"])
def test_heirs_do_not_testify_where_they_may_have_inherited_nothing(is_pause, has_etcd):
    for last_ms, is_emptied in product((SINCE_MS - 1, SINCE_MS, SINCE_MS + 1), (False, True)):
        witnesses, named = witnesses_of(is_pause=is_pause), slot_set([SLOT])
        reports = [LossReport(1, last_ms, (), named, named * is_emptied), LossReport(1, last_ms, (), 1, 1)] * 2
        witnesses.admit_heirs(reports, has_etcd=has_etcd)
        is_barred = not has_etcd or (last_ms >= SINCE_MS and (is_emptied or not is_pause))
        assert witnesses.among(["new"], SLOT) == ["new"] * (not is_barred)
        assert witnesses.among(["new"], OTHER_SLOT) == ["new"]


def test_without_a_report_heirs_testify_in_each_slot():
    witnesses = witnesses_of()
    witnesses.admit_heirs((), has_etcd=True)
    assert all(witnesses.among(["new"], slot) for slot in (0, 1, SLOTS - 1))


def test_a_slot_counts_as_reported_even_if_a_copy_of_it_is_left():
    assert reported_since([LossReport(1, SINCE_MS, (), 0b110, 0b100)], SINCE_MS) == 0b110


@pytest.mark.parametrize("size", [1, SLOTS // 8 - 1, SLOTS // 8 + 1])
def test_an_answer_needs_a_bit_for_each_slot(size):
    witnesses = witnesses_of()
    with pytest.raises(ValidationError):
        witnesses.take("old", bytes(size), has_stayed=True)
    assert not witnesses.heard
