"""The ring record: its text, its limits, and the order of its versions."""

import contextlib
import json

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from zephyr.config import MEMBERS_MAX
from zephyr.protocol.limits import FLUSHES_MAX
from zephyr.protocol.model import NO_RING, RING_VERSION_BYTES, FlushMark
from zephyr.ring.record import (
    RING_RECORD_BYTES_MAX,
    RING_WHY_CHARACTERS_MAX,
    AdminCommands,
    Place,
    PreviousRing,
    ReplicationConfig,
    RingRecord,
    decode_record,
    first_record,
    version_of,
)

SHAPE = ReplicationConfig(3, 1024, 1)


def first(*ids: str, created: int = 1000) -> RingRecord:
    return first_record(created, [Place(node_id, 1.0, "", 0) for node_id in ids], SHAPE, "n1", "the first ring")


def changed(record: RingRecord, **fields: object) -> bytes:
    """Return the text of a record with other fields."""
    return json.dumps({**json.loads(record.text), **fields}).encode()


names = st.from_regex(r"[A-Za-z0-9._-]{1,64}", fullmatch=True)
places = st.builds(Place, names, st.floats(0.1, 10), st.just("") | names, st.just(0))


@given(st.lists(places, max_size=8, unique_by=lambda place: place.id), st.text(max_size=600), st.integers(0, 1 << 40))
def test_a_record_survives_its_text(members, why, created):
    record = first_record(created, members, SHAPE, "n1", why)
    assert decode_record(record.text) == record
    assert record.ids == tuple(sorted(place.id for place in members))
    assert len(record.version) == RING_VERSION_BYTES


def test_text_and_version_of_a_stored_record_without_a_cluster_id_do_not_change():
    record = decode_record(
        b'{"replicas":3,"virtual_nodes":1024,"hash_version":1,"members":[{"id":"n1","weight":1.0,"zone":"east","since":1}],'
        b'"created":1700000000000,"number":1,"step":"settled","by":"n1","why":"begin"}'
    )
    assert record.version.hex() == "fe74301a97ff0000000147d15d0d8441"
    changing = record.next("n1", "n2 joined", put=[Place("n2", 2.0, "", 0)])
    assert changing.text == (
        b'{"replicas":3,"virtual_nodes":1024,"hash_version":1,'
        b'"members":[{"id":"n1","weight":1.0,"zone":"east","since":1},{"id":"n2","weight":2.0,"zone":"","since":2}],'
        b'"created":1700000000000,"number":2,"step":"copy","by":"n1","why":"n2 joined",'
        b'"before":{"replicas":3,"virtual_nodes":1024,"hash_version":1,'
        b'"members":[{"id":"n1","weight":1.0,"zone":"east","since":1}],"lost":[]}}'
    )
    assert changing.version.hex() == "fe74301a97ff000000022aa7d25c643c"


# --- order ----------------------------------------------------------------------------------------------


def test_the_older_cluster_wins_then_the_higher_number_then_the_digest():
    old, young = first("n1", created=1000), first("n1", created=1001)
    assert young.next("n1", "a").next("n1", "b").version < old.version
    assert old.version < old.next("n1", "a").version
    one, other = old.next("n1", "one side"), old.next("n2", "other side")
    assert one.number == other.number
    assert one.version != other.version
    assert version_of(None) == NO_RING < young.version


@given(st.integers(2, 1 << 31), st.integers(2, 1 << 31))
def test_versions_compare_as_numbers_do(one, other):
    versions = [first("n1").next("n1", "", above=number - 1).version for number in (one, other)]
    assert (versions[0] < versions[1]) == (one < other)


def test_fields_of_a_newer_program_are_skipped_and_count_for_the_version():
    record = first("n1")
    newer = decode_record(changed(record, colour="green"))
    assert newer.places == record.places
    assert newer.version != record.version


# --- the next record --------------------------------------------------------------------------------------


def test_a_member_keeps_the_number_of_the_record_that_added_it():
    record = first("n1", "n2").next("n1", "n3 joined", put=[Place("n3", 2.0, "", 0)])
    assert [(place.id, place.since) for place in record.places] == [("n1", 1), ("n2", 1), ("n3", 2)]
    again = record.next("n1", "n2 removed", lost=["n2"]).next("n1", "n2 joined", put=[Place("n2", 1.0, "", 0)])
    assert again.place("n2") == Place("n2", 1.0, "", 4)
    heavier = again.next("n1", "weight", put=[replace(again.place("n1"), weight=3.0)])
    assert heavier.place("n1") == Place("n1", 3.0, "", 1)


def test_a_member_that_is_put_back_while_it_still_gets_writes_has_never_lost_its_place():
    leaving = first("n1", "n2", "n3").next("n1", "removed", remove=["n2"], lost=["n3"])
    put = [Place("n2", 2.0, "", 0)]
    assert leaving.next("n1", "n2 joined", put=put).place("n2") == Place("n2", 2.0, "", 1)
    assert leaving.next("n1", "n2 joined", put=put, lost=["n2"]).place("n2").since == 3
    assert leaving.advance("n1").next("n2", "takeover", put=put, lost=["n1"]).place("n2").since == 1
    assert leaving.advance("n1").advance("n1").next("n1", "n2 joined", put=put).place("n2").since == 5


def test_the_next_record_exceeds_the_one_that_it_replaces_in_etcd():
    assert first("n1").next("n1", "etcd had another one", above=7).number == 8


# --- the steps of a change --------------------------------------------------------------------------------


def joins(record: RingRecord, *ids: str) -> RingRecord:
    return record.next("n1", f"{ids} joined", put=[Place(node_id, 1.0, "", 0) for node_id in ids])


def test_a_change_copies_then_switches_and_is_settled():
    record = first("n1", "n2")
    copying = joins(record, "n3")
    switching = copying.advance("n2")
    settled = switching.advance("n3")
    assert [item.step for item in (record, copying, switching, settled)] == ["settled", "copy", "switch", "settled"]
    assert [item.number for item in (record, copying, switching, settled)] == [1, 2, 3, 4]
    assert copying.former == switching.former == PreviousRing(record.places, SHAPE, ())
    assert settled.former is None
    assert settled.places == copying.places


def test_a_change_during_copying_replaces_the_new_ring_and_keeps_the_one_before():
    record = first("n1", "n2")
    later = joins(joins(record, "n3"), "n4")
    assert (later.step, later.ids) == ("copy", ("n1", "n2", "n3", "n4"))
    assert later.former.places == record.places


def test_a_change_back_to_the_ring_before_is_settled_at_once():
    record = first("n1", "n2")
    back = joins(record, "n3").next("n1", "n3 removed", lost=["n3"])
    assert (back.step, back.former, back.places) == ("settled", None, record.places)


def test_a_change_that_no_member_survives_is_settled_at_once():
    record = first("n1", "n2").next("n3", "took over", put=[Place("n3", 1.0, "", 0)], lost=["n1", "n2"])
    assert (record.step, record.former) == ("settled", None)
    record = joins(first("n1", "n2"), "n3").next("n3", "n1, n2 died", lost=["n1", "n2"])
    assert (record.step, record.former) == ("settled", None), "n3 has copied all that it could get"


def test_members_that_all_leave_at_once_hand_their_data_to_those_that_come():
    record = joins(first("n1"), "n2").next("n1", "n1 leaves", remove=["n1"])
    assert (record.step, record.ids, [place.id for place in record.former.places]) == ("copy", ("n2",), ["n1"])


def test_all_members_that_died_during_a_change_are_kept_as_lost():
    record = joins(first("n1", "n2", "n3", "n4"), "n5")
    record = record.next("n1", "n4 died", lost=["n4"]).next("n1", "n3 leaves", remove=["n3"])
    record = record.next("n1", "n2 died", lost=["n2"])
    assert record.former.lost == ("n2", "n4")
    assert record.advance("n1").former.lost == ("n2", "n4")
    assert [record.owner_place(item) is not None for item in ("n1", "n2", "n3", "n4", "n5", "n6")] == [
        True, False, True, False, True, False,
    ]  # fmt: skip


def test_a_member_that_left_and_died_before_its_data_was_copied_is_lost():
    record = first("n1", "n2", "n3").next("n1", "n3 leaves", remove=["n3"])
    later = record.next("n1", "n3 died", lost=["n3"])
    assert (later.step, later.places, later.former.lost) == ("copy", record.places, ("n3",))
    record = joins(first("n1"), "n2").next("n1", "n1 leaves", remove=["n1"])
    assert record.next("n2", "n1 died", lost=["n1"]).step == "settled", "no member is left to copy from"


@pytest.mark.parametrize("step", ["copy", "switch"])
def test_a_record_that_changes_no_owner_keeps_the_step(step):
    record = joins(first("n1"), "n2")
    record = record if step == "copy" else record.advance("n1")
    again = record.next("n1", "etcd had lost this record")
    assert (again.step, again.former, again.number) == (step, record.former, record.number + 1)


def test_new_members_take_over_a_deserted_ring_during_any_step():
    record = joins(first("n1"), "n2").advance("n1")
    taken = record.next("n3", "took over", put=[Place("n3", 1.0, "", 0)], lost=["n1", "n2"])
    assert (taken.step, taken.ids) == ("settled", ("n3",))


# --- limits -----------------------------------------------------------------------------------------------


def test_the_largest_ring_with_the_longest_names_can_be_read():
    members = [Place(f"{number:064}", 1.2345678901234567, "z" * 64, 0) for number in range(MEMBERS_MAX)]
    record = first_record((1 << 48) - 1, members, SHAPE, "b" * 64, "\x00" * 9999)
    others = [replace(place, weight=7.2345678901234567) for place in record.places]
    record = record.next("b" * 64, "\x00" * 9999, put=others, above=(1 << 32) - 3)
    record = record.next("b" * 64, "\x00" * 9999, lost=[place.id for place in members[1:]])
    assert len(record.why) == RING_WHY_CHARACTERS_MAX
    assert len(record.text) <= RING_RECORD_BYTES_MAX
    assert decode_record(record.text) == record


BEFORE = json.loads(first("n1").next("n1", "n2 joined", put=[Place("n2", 1.0, "", 0)]).text)["before"]


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ({"members": None}, r"`\$.members`"),
        ({"members": [1]}, r"members\[0\]"),
        ({"members": [{"id": "a b", "weight": 1, "zone": "", "since": 1}]}, r"members\[0\].id"),
        ({"members": [{"id": "n1", "weight": 11, "zone": "", "since": 1}]}, r"members\[0\].weight"),
        ({"members": [{"id": "n1", "weight": 1, "zone": "", "since": 0}]}, r"members\[0\].since"),
        ({"members": [{"id": item, "weight": 1, "zone": "", "since": 1} for item in ("n2", "n1")]}, "not sorted"),
        ({"members": [{"id": "n1", "weight": 1, "zone": "", "since": 1}] * 2}, "not sorted"),
        ({"replicas": 0}, r"replicas"),
        ({"virtual_nodes": "8"}, r"virtual_nodes"),
        ({"hash_version": True}, r"hash_version"),
        ({"number": 1 << 32}, r"number"),
        ({"created": -1}, r"created"),
        ({"step": None}, r"step"),
        ({"step": "copy"}, r"step 'copy' does not match"),
        ({"step": ["copy"]}, r"step"),
        ({"before": BEFORE}, r"step 'settled' does not match"),
        ({"step": "copy", "before": 1}, r"\$.before"),
        ({"step": "copy", "before": {**BEFORE, "lost": None}}, r"before.lost"),
        ({"step": "copy", "before": {**BEFORE, "lost": ["a b"]}}, r"before.lost\[0\]"),
        ({"step": "copy", "before": {**BEFORE, "members": {}}}, r"before.members"),
        ({"step": "copy", "before": {**BEFORE, "members": [1]}}, r"members\[0\]"),
        ({"step": "copy", "before": {**BEFORE, "replicas": 0}}, r"replicas"),
        ({"by": ""}, r"\$.by"),
        ({"why": "w" * (RING_WHY_CHARACTERS_MAX + 1)}, r"\$.why"),
        ({"new": "x" * RING_RECORD_BYTES_MAX}, "too long for"),
    ],
)
def test_a_record_with_a_bad_field_is_refused_with_the_reason(fields, reason):
    with pytest.raises(ValueError, match=reason):
        decode_record(changed(first("n1"), **fields))


@given(st.binary(max_size=200) | st.text('[]{}:,"01', max_size=50).map(str.encode) | st.just(b"[" * 50_000))
def test_garbage_is_refused_with_a_reason(text):
    with pytest.raises(ValueError, match=r".+"):
        decode_record(text)


json_values = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(max_size=5),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=5), inner, max_size=3),
    max_leaves=8,
)


CHANGING = joins(first("n1"), "n2")


@given(st.sampled_from([*json.loads(CHANGING.text)]), json_values)
def test_a_field_of_any_value_is_read_or_refused(field, value):
    with contextlib.suppress(ValueError):
        assert len(decode_record(changed(CHANGING, **{field: value})).version) == RING_VERSION_BYTES


@given(st.sampled_from([*BEFORE]), json_values)
def test_a_field_of_any_value_in_the_ring_before_is_read_or_refused(field, value):
    with contextlib.suppress(ValueError):
        assert decode_record(changed(CHANGING, before={**BEFORE, field: value})).former is not None


# --- admin commands ------------------------------------------------------------------------------------


def test_drained_members_stay_drained_through_every_change_of_the_ring():
    drained = first("n1", "n2").amend("n9", "an operator drains n2", AdminCommands(drained=("n2",)))
    assert (drained.number, drained.step, drained.places) == (2, "settled", first("n1", "n2").places)
    copy = drained.next("n1", "n2 removed", remove=["n2"])
    switch = copy.amend("n1", "another order", copy.admin_commands).advance("n1")
    for record in (drained, copy, switch, switch.advance("n1")):
        assert record.admin_commands.drained == ("n2",)
        assert decode_record(record.text) == record


def test_a_record_without_admin_commands_has_the_text_that_older_programs_wrote():
    assert b"drained" not in first("n1").text
    assert decode_record(first("n1").text).admin_commands == AdminCommands()


@pytest.mark.parametrize("drained", [None, "n1", [1], ["a/b"], ["n2", "n1"], ["n1", "n1"], ["x"] * 1000])
def test_a_record_with_an_unusable_list_of_drained_members_is_refused(drained):
    with pytest.raises(ValueError, match="drained"):
        decode_record(changed(first("n1"), drained=drained))


def test_a_member_hands_over_when_the_new_owners_have_copied_what_it_owned():
    copy = first("n1", "n2").next("n1", "n2 removed", remove=["n2"])
    switch = copy.advance("n1")
    assert [record.is_handing_over("n2") for record in (copy, switch, switch.advance("n1"))] == [False, True, False]
    assert not switch.is_handing_over("n1")
    lost = first("n1", "n2").next("n1", "n2 removed", lost=["n2"])
    assert not lost.advance("n1").is_handing_over("n2"), "no member has copied from it"


def mark(prefix: bytes, version: int, ends_unix_ms: int = 1000) -> FlushMark:
    return FlushMark(prefix, version.to_bytes(16, "big"), ends_unix_ms)


@given(st.binary(max_size=1024), st.binary(min_size=16, max_size=16), st.integers(0, 1 << 40))
def test_a_flush_mark_survives_its_text(prefix, version, ends_unix_ms):
    admin_commands = AdminCommands().with_flush(FlushMark(prefix, version, ends_unix_ms), 0)
    record = first("n1").amend("n1", "an operator removed keys", admin_commands)
    assert decode_record(record.text).admin_commands == admin_commands


def test_a_flush_replaces_marks_of_the_same_keys_and_marks_that_have_ended():
    admin_commands = (
        AdminCommands().with_flush(mark(b"a/b", 1), 0).with_flush(mark(b"c", 2, 50), 0).with_flush(mark(b"a/c", 3), 0)
    )
    assert len(admin_commands.flushes) == 3
    admin_commands = admin_commands.with_flush(mark(b"a/", 4), 50)
    assert [item.prefix for item in admin_commands.flushes] == [b"a/"]
    admin_commands = admin_commands.with_flush(mark(b"a/b", 5), 50)
    assert [item.prefix for item in admin_commands.flushes] == [b"a/", b"a/b"], "the longer one is newer"


def test_a_flush_is_done_when_a_mark_of_at_least_its_keys_and_version_is_there():
    admin_commands = AdminCommands().with_flush(mark(b"a/", 4), 0)
    assert admin_commands.has_flushed(mark(b"a/", 4))
    assert admin_commands.has_flushed(mark(b"a/b", 3))
    assert not admin_commands.has_flushed(mark(b"a/b", 5))
    assert not admin_commands.has_flushed(mark(b"a", 3))


USABLE = {"prefix": "a%2F", "version": "0" * 32, "ends": 5}


@pytest.mark.parametrize(
    "flushes",
    [
        None, {}, [None], [{}], [{**USABLE, "prefix": 5}], [{**USABLE, "prefix": "x" * 1025}], [{**USABLE, "ends": -1}],
        [{**USABLE, "version": "00"}], [{**USABLE, "prefix": "\u00e9"}], [USABLE] * (FLUSHES_MAX + 1),
    ],
)  # fmt: skip
def test_a_record_with_unusable_flush_marks_is_refused(flushes):
    with pytest.raises(ValueError, match=r"flush|ends"):
        decode_record(changed(first("n1"), flushes=flushes))
    assert decode_record(changed(first("n1"), flushes=[USABLE])).admin_commands.flushes == (
        FlushMark(b"a/", bytes(16), 5),
    )
