"""The rule for lost data, against all sets of owners that can have acknowledged a write."""

from itertools import combinations, product

import pytest

from zephyr.replication.loss.grades import COMPLETE, EMPTY, PARTIAL, THINNED, judge


@pytest.mark.parametrize(("owners", "quorum"), [(n, w) for n in range(1, 6) for w in range(1, n + 1)])
def test_a_slot_is_intact_exactly_if_each_quorum_has_a_complete_copy_or_no_owner_is_gone(owners, quorum):
    for grades in product((EMPTY, PARTIAL, THINNED, COMPLETE), repeat=owners):
        is_safe = all(COMPLETE in held for held in combinations(grades, quorum)) or {*grades} <= {THINNED, COMPLETE}
        expected = "intact" if is_safe else "lost" if {*grades} == {EMPTY} else "at-risk"
        assert judge([*grades], quorum, is_restart=False) == expected, grades
