"""Reports of lost data: their sentence, their merging and their bytes."""

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec import ValidationError

from zephyr.config import MEMBERS_MAX, SLOTS
from zephyr.protocol.loss_report import (
    INCIDENT_GAP_MS,
    REPORT_BYTES_MAX,
    REPORTS_MAX,
    RETENTION_MS,
    LossReport,
    merge_reports,
    pack_reports,
    slot_set,
    unpack_reports,
)

NOW_MS = 1_700_000_000_000
AT = "at 2023-11-14 22:13:20 UTC"


def report(nodes, affected, emptied=0, at_ms=NOW_MS):
    return LossReport(at_ms, at_ms, tuple(nodes), slot_set(range(affected)), slot_set(range(emptied)))


def test_the_summary_says_when_with_which_nodes_and_how_much():
    assert report("abc", 11469, 1638).summary() == (
        f"Data was lost with a, b and c {AT}: 10% of the slots lost all their copies, and another 60% may have lost "
        "acknowledged writes"
    )
    assert report("a", 1).summary() == (
        f"Data may have been lost with a {AT}: 0.0061% of the slots may have lost acknowledged writes"
    )
    assert f"after all nodes had stopped {AT}: 100% of" in report("", SLOTS, SLOTS).summary()
    assert f"with a, b, c, d, e and 2 more {AT}: 99% of" in report("abcdefg", SLOTS - 1).summary()


def test_a_report_names_the_earliest_time_at_which_a_lost_member_was_last_heard():
    found = [LossReport(NOW_MS, NOW_MS, ("a",), 1, 0, 0, heard_ms) for heard_ms in (0, NOW_MS - 5000, NOW_MS - 2000)]
    [merged] = merge_reports(found, NOW_MS)
    assert f"with a (last heard at 2023-11-14 22:13:15 UTC) {AT}: " in merged.summary()


@st.composite
def findings(draw):
    at_ms = NOW_MS - draw(st.integers(0, 8)) * INCIDENT_GAP_MS // 2
    slot_sets, heard_ms = [draw(st.integers(0, 7)) for _ in range(3)], draw(st.sampled_from([0, at_ms - 1, at_ms - 9]))
    return LossReport(at_ms, at_ms, (draw(st.sampled_from("abc")),), *slot_sets, heard_ms)


@given(st.lists(findings(), max_size=6), st.data())
def test_the_order_and_repetition_of_findings_do_not_matter(found, data):
    merged = ()
    for finding in data.draw(st.permutations(found * 2)):
        merged = merge_reports([*unpack_reports(pack_reports(merged)), finding], NOW_MS)
    assert merged == merge_reports(found, NOW_MS)


def test_the_oldest_of_too_many_reports_become_one_and_keep_their_slots():
    many = [LossReport(at_ms := NOW_MS - 60_000 * slot, at_ms, ("a",), 1 << slot) for slot in range(20)]
    merged = merge_reports(many, NOW_MS)
    assert (len(merged), merged[-1], sum(it.affected for it in merged)) == (REPORTS_MAX, many[0], slot_set(range(20)))
    assert "between 2023-11-14 21:54:20 UTC and 2023-11-14 22:06:20 UTC" in merged[0].summary()


def test_a_wrong_clock_cannot_pin_a_report():
    assert merge_reports([report("a", 1, at_ms=NOW_MS + RETENTION_MS)], NOW_MS) == ()


def test_the_largest_report_fits_its_limit():
    nodes = tuple(f"{number:064}" for number in range(MEMBERS_MAX))
    largest = LossReport(NOW_MS, NOW_MS, nodes, *[slot_set(range(SLOTS))] * 3, NOW_MS)
    assert len(pack_reports(merge_reports([largest, report("a", 1)], NOW_MS))) <= REPORT_BYTES_MAX


@pytest.mark.parametrize(
    "fields",
    [
        [2, 1, [], [b""] * 3], [1, 1 << 60, [], [b""] * 3], [1, 1, ["\x1b[2J"], [b""] * 3],
        [1, 1, [], [bytes(SLOTS)] * 3], [1, 1], None,
        [1, 1, [], [b""] * 3, -1], [1, 1, [], [b""] * 3, 1 << 60],
    ],
)  # fmt: skip
def test_a_malformed_report_is_refused(fields):
    for data in (msgpack.packb([fields]), msgpack.packb([fields])[:-1]):
        with pytest.raises(ValidationError):
            unpack_reports(data)
