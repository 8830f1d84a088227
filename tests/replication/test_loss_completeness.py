"""The rule for lost data, against all sets of owners that can have acknowledged a write."""

from itertools import combinations, product

import pytest

from zephyr.replication.loss.completeness import (
    COMPLETE,
    EMPTY,
    LACKS_VALUES,
    PARTIAL,
    SAVED,
    WAS_COMPLETE,
    judge,
    level_in,
    pack_completeness,
    replica_count_in,
)


@pytest.mark.parametrize(("owners", "quorum"), [(n, w) for n in range(1, 6) for w in range(1, n + 1)])
def test_a_slot_is_intact_exactly_if_each_quorum_has_a_complete_copy_or_no_owner_is_gone(owners, quorum):
    for levels in product((EMPTY, PARTIAL, LACKS_VALUES, COMPLETE), repeat=owners):
        is_safe = all(COMPLETE in held for held in combinations(levels, quorum)) or {*levels} <= {
            LACKS_VALUES,
            COMPLETE,
        }
        expected = "intact" if is_safe else "lost" if {*levels} == {EMPTY} else "at-risk"
        assert judge([*levels], quorum, is_restart=False) == expected, levels


@pytest.mark.parametrize(("owners", "replica_count"), [(n, s) for n in range(1, 4) for s in range(6)])
def test_the_owners_beyond_the_ring_count_as_empty(owners, replica_count):
    for levels in product((EMPTY, PARTIAL, LACKS_VALUES, COMPLETE), repeat=owners):
        padded = [*levels, *[EMPTY] * (replica_count - owners)]
        for quorum in range(1, len(padded) + 1):
            assert judge([*levels], quorum, is_restart=False, replica_count=replica_count) == judge(
                padded, quorum, is_restart=False
            )


@pytest.mark.parametrize(
    ("levels", "verdict"),
    [
        ([SAVED, SAVED, SAVED], "intact"),
        ([SAVED, SAVED, EMPTY], "at-risk"),
        ([SAVED, EMPTY, EMPTY], "lost"),
        ([SAVED, EMPTY], "lost"),
        ([SAVED, SAVED, SAVED, EMPTY, EMPTY], "at-risk"),
        ([SAVED, SAVED, EMPTY, EMPTY, EMPTY], "lost"),
        ([], "lost"),
    ],
)
def test_unconfirmed_files_keep_values_only_as_a_majority(levels, verdict):
    assert judge(levels, min(len(levels), 2), is_restart=True) == verdict


@pytest.mark.parametrize(("is_restart", "verdict"), [(False, "intact"), (True, "at-risk")])
def test_a_thinning_copy_counts_as_complete_except_at_a_restart(is_restart, verdict):
    assert judge([COMPLETE, WAS_COMPLETE, EMPTY], 2, is_restart=is_restart) == verdict


def test_a_proof_has_the_grade_in_its_three_lowest_bits():
    assert (EMPTY, PARTIAL, SAVED, LACKS_VALUES, WAS_COMPLETE, COMPLETE) == (0, 1, 2, 3, 4, 5)
    for completeness_byte in range(256):
        assert (replica_count_in(completeness_byte), level_in(completeness_byte)) == divmod(completeness_byte, 8)
        assert pack_completeness(level_in(completeness_byte), replica_count_in(completeness_byte)) == completeness_byte
