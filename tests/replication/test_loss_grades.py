"""The rule for lost data, against all sets of owners that can have acknowledged a write."""

from itertools import combinations, product

import pytest

from zephyr.replication.loss.grades import (
    COMPLETE,
    EMPTY,
    PARTIAL,
    SAVED,
    THINNED,
    THINNING,
    grade_in,
    judge,
    proof_of,
    spread_in,
)


@pytest.mark.parametrize(("owners", "quorum"), [(n, w) for n in range(1, 6) for w in range(1, n + 1)])
def test_a_slot_is_intact_exactly_if_each_quorum_has_a_complete_copy_or_no_owner_is_gone(owners, quorum):
    for grades in product((EMPTY, PARTIAL, THINNED, COMPLETE), repeat=owners):
        is_safe = all(COMPLETE in held for held in combinations(grades, quorum)) or {*grades} <= {THINNED, COMPLETE}
        expected = "intact" if is_safe else "lost" if {*grades} == {EMPTY} else "at-risk"
        assert judge([*grades], quorum, is_restart=False) == expected, grades


@pytest.mark.parametrize(("owners", "spread"), [(n, s) for n in range(1, 4) for s in range(6)])
def test_the_owners_beyond_the_ring_count_as_empty(owners, spread):
    for grades in product((EMPTY, PARTIAL, THINNED, COMPLETE), repeat=owners):
        padded = [*grades, *[EMPTY] * (spread - owners)]
        for quorum in range(1, len(padded) + 1):
            assert judge([*grades], quorum, is_restart=False, spread=spread) == judge(padded, quorum, is_restart=False)


@pytest.mark.parametrize(
    ("grades", "verdict"),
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
def test_unconfirmed_files_keep_values_only_as_a_majority(grades, verdict):
    assert judge(grades, min(len(grades), 2), is_restart=True) == verdict


@pytest.mark.parametrize(("is_restart", "verdict"), [(False, "intact"), (True, "at-risk")])
def test_a_thinning_copy_counts_as_complete_except_at_a_restart(is_restart, verdict):
    assert judge([COMPLETE, THINNING, EMPTY], 2, is_restart=is_restart) == verdict


def test_a_proof_has_the_grade_in_its_three_lowest_bits():
    assert (EMPTY, PARTIAL, SAVED, THINNED, THINNING, COMPLETE) == (0, 1, 2, 3, 4, 5)
    for proof in range(256):
        assert (spread_in(proof), grade_in(proof)) == divmod(proof, 8)
        assert proof_of(grade_in(proof), spread_in(proof)) == proof
