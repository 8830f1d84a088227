"""Which owners decide about the values of a slot, and when enough of them confirm one."""

from dataclasses import replace

import pytest

from tests.support.replication.replicas import SETTINGS
from zephyr.protocol.slot_states import IN_SYNC, RESUMED, UNTRUSTED, SlotState
from zephyr.replication.confirmation import Tally, voters_of
from zephyr.store.record import VERSION_ZERO, version_after

SYNC_STATES = {"S": IN_SYNC, "R": RESUMED, "U": UNTRUSTED}


def test_an_owner_without_the_value_confirms_it_up_to_its_version_or_its_verification():
    tally = Tally(version_after(5))
    tally.add_holder()
    for unix_ms in 5, 6, 8:
        tally.add_other(version_after(unix_ms))
    assert (tally.reaches(2), tally.reaches(3)) == (True, False)
    for unix_ms in 7, 1:
        tally.add_verified(version_after(unix_ms))
    assert (tally.reaches(3), tally.reaches(4)) == (True, False)


@pytest.mark.parametrize(
    ("owners", "lost", "sync_states", "replica_count", "write_quorum", "expected"),
    [
        ("abc", "", "SSS", 3, "quorum", ("abc", 2, False)),
        ("abc", "", "SRUS", 3, "quorum", ("ab", 2, False)),
        ("abc", "", "SUU", 3, "quorum", ("a", 1, True)),
        ("abc", "bc", "S--S", 3, "quorum", ("ad", 2, True)),
        ("abc", "b", "SR-", 3, "quorum", ("a", 1, True)),
        ("abc", "", "RUU", 3, "quorum", ("", 1, True)),
        ("ab", "b", "S-", 2, "quorum", ("a", 1, False)),
        ("ab", "", "SS", 3, "quorum", ("ab", 2, False)),
        ("abc", "", "SSU", 3, "1", ("ab", 2, True)),
        ("abc", "", "RUU", 3, "all", ("a", 1, False)),
        ("abc", "", "SUU", 0, "quorum", ("a", 1, True)),
        ("a", "", "R", 1, "1", ("a", 1, False)),
    ],
    ids=[
        "all", "no new owner beside enough others", "the last in sync", "with a new owner", "no lost owner",
        "no resumed copy alone", "one of two", "a wider spread", "writes to one", "writes to all",
        "more owners than the spread", "a single owner",
    ],
)  # fmt: skip
def test_the_voters_meet_every_write_quorum_or_are_all_that_are_in_sync(
    *, owners, lost, sync_states, replica_count, write_quorum, expected
):
    states = {
        node_id: SlotState(SYNC_STATES[letter], replica_count, *[VERSION_ZERO] * 3)
        for node_id, letter in zip("abcd", sync_states, strict=False)
        if letter != "-"
    }
    voters = voters_of(replace(SETTINGS, write_quorum=write_quorum), states, owners, set(lost))
    assert ("".join(voters.ids), voters.need, voters.are_too_few) == expected


@pytest.mark.parametrize(
    ("since_ms", "forgotten_ms", "write_quorum", "refuted_ms"),
    [
        pytest.param((30, 10, 20), 21, "quorum", 20, id="a quorum was back first"),
        pytest.param((30, 10, 20), 10, "quorum", None, id="it remembers its writes"),
        pytest.param((30, 10, 30), 40, "quorum", None, id="one owner is no quorum"),
        pytest.param((30, 10, 30), 40, "1", 10, id="unless it writes alone"),
        pytest.param((None, 10, 20), 40, "quorum", None, id="the owner in sync has passed a check"),
    ],
)
def test_a_file_confirms_nothing_older_than_the_writes_that_a_quorum_has_taken_and_forgotten_without_it(
    since_ms, forgotten_ms, write_quorum, refuted_ms
):
    def version(unix_ms):
        return b"" if unix_ms is None else version_after(unix_ms)

    states = {
        node_id: SlotState(SYNC_STATES[letter], 3, version(forgotten_ms), VERSION_ZERO, VERSION_ZERO, version(unix_ms))
        for node_id, letter, unix_ms in zip("abc", "SUU", since_ms, strict=True)
    }
    voters = voters_of(replace(SETTINGS, write_quorum=write_quorum), states, "abc", ())
    assert (voters.ids, voters.refuted) == (("a",), version(refuted_ms))
