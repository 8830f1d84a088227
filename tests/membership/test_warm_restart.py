"""An absence in the ring record, and what a state file is worth by the records that its node sees."""

import json

import pytest
from msgspec.structs import replace

from zephyr.config import MEMBERS_MAX, Settings
from zephyr.membership.concurrent_records import uphold_own_stop, uphold_stop
from zephyr.membership.warm_restart import WarmRestart
from zephyr.protocol.events import Departure
from zephyr.protocol.member import EPOCH_MAX
from zephyr.protocol.model import Instant, Member
from zephyr.ring.absence import Absence, MemberGeneration
from zephyr.ring.record import Place, ReplicationConfig, decode_record, first_record

IDS = ("n1", "n2", "n3")
NOW = Instant(0.0, 10_000_000)


def ring(ids=IDS, cluster_id="0123456789abcdef"):
    places = [Place(item, 1.0, "", 0) for item in ids]
    return first_record(1000, places, ReplicationConfig(3, 16), "n1", "first", cluster_id=cluster_id)


def stopped(record, epoch=7):
    return record.with_absence(
        "n1", "full stop", Absence(tuple(MemberGeneration(item, epoch) for item in record.ids), 60)
    )


STOPPED = stopped(ring())
FILE = Departure("n1", STOPPED.cluster_id, STOPPED.absence.stop, STOPPED.text, NOW.unix_ms - 1000)


def found(departure=FILE, *records):
    warm_restart = WarmRestart(Settings(id="n1"))
    warm_restart.on_found(departure, NOW)
    for record in records:
        warm_restart.observe(record)
    return warm_restart


def test_the_text_of_an_absence_and_the_identity_of_its_stop_are_fixed():
    lives = [{"id": item, "epoch": 7} for item in IDS]
    assert json.loads(STOPPED.text)["away"] == {"lives": lives, "grace": 60}
    assert STOPPED.absence.stop == "6ebd1ce41d032f38"
    assert decode_record(STOPPED.text) == STOPPED
    assert b"away" not in STOPPED.with_absence("n1", "back", None).text


def test_the_largest_full_stop_fits_into_a_record():
    record = stopped(ring([f"{number:064}" for number in range(MEMBERS_MAX)]), EPOCH_MAX)
    assert decode_record(record.text) == record


def test_only_a_change_of_the_ring_ends_an_absence():
    assert STOPPED.next("n1", "etcd had lost it").absence == STOPPED.absence
    assert STOPPED.amend("n1", "drain", STOPPED.admin_commands._replace(drained=("n9",))).absence == STOPPED.absence
    assert decode_record(STOPPED.next("n1", "removed", lost=["n3"]).text).absence is None


@pytest.mark.parametrize(
    "fields",
    [
        {"away": {"lives": [{"id": "n1", "epoch": 7}], "grace": 60}},
        {"away": {"lives": [{"id": "n9", "epoch": 7}], "grace": 60, "machine": "m"}},
        {"away": {"lives": [{"id": "n1", "epoch": 7}] * 2, "grace": 60, "machine": "m"}},
        {"away": {"lives": [], "grace": 60, "machine": "m"}},
    ],
)
def test_an_absence_that_does_not_fit_its_record_is_damage(fields):
    with pytest.raises(ValueError, match=r"absence|away"):
        decode_record(json.dumps(json.loads(STOPPED.text) | fields).encode())


@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        ({"node_id": "n2"}, "'n2' saved it"),
        ({"cluster_id": "f" * 16}, "from cluster id"),
        ({"saved_unix_ms": NOW.unix_ms + 61_000}, "in the future"),
        ({"record": b"\xff"}, "cannot be read"),
    ],
)
def test_a_file_in_doubt_is_refused_and_brings_no_record(changes, reason):
    warm_restart = found(replace(FILE, **changes), STOPPED)
    assert warm_restart.validity.kind == "refused"
    assert reason in warm_restart.validity.reason
    assert warm_restart.full_stop is None


def test_only_a_file_that_is_not_current_ages():
    old, later_stop = replace(FILE, saved_unix_ms=NOW.unix_ms - 3_601_000), stopped(ring(), epoch=8)
    assert found(old, STOPPED).validity.kind == "full"
    assert found(old, later_stop).validity.kind == "refused"
    assert "--tombstone-grace" in found(old, later_stop).validity.reason


def test_a_file_votes_only_in_the_full_stop_that_it_comes_from():
    assert found().validity.kind == "unknown"
    assert found(FILE, STOPPED, STOPPED.with_absence("n1", "back", None)).validity.last == STOPPED
    assert found(FILE, stopped(ring(), epoch=8)).validity.kind == "single"
    assert found(FILE, ring(), STOPPED).validity.kind == "single"


def test_a_file_is_void_when_its_node_has_lost_its_place():
    removed = STOPPED.next("n2", "removed", lost=["n1"])
    again = removed.advance("n2").advance("n2").next("n2", "joined", put=[Place("n1", 1.0, "", 0)])
    assert found(FILE, STOPPED, STOPPED.next("n2", "removed", lost=["n3"])).validity.kind == "full"
    assert found(FILE, STOPPED, removed).validity.kind == found(FILE, STOPPED, again).validity.kind == "refused"


@pytest.mark.parametrize(("named", "saver", "is_current"), [(7, 7, True), (7, 9, True), (9, 7, False)])
def test_a_file_is_current_unless_the_record_names_a_later_process(named, saver, is_current):
    validity = found(replace(FILE, epoch=saver), stopped(stopped(ring()), named)).validity
    assert (validity.kind, validity.last is not None) == ("full" if is_current else "single", is_current)


def test_the_file_of_an_unrecorded_stop_is_current_while_the_same_members_hold_the_data():
    file = replace(FILE, stop="", record=ring().text, epoch=7)
    assert found(file, ring()).validity.kind == found(file, STOPPED).validity.kind == "full"
    joining = ring().next("n4", "n4 joined", put=[Place("n4", 1.0, "", 0)])
    undone = joining.next("n4", "n4 removed", remove=["n4"])
    assert found(replace(file, record=joining.text), undone).validity.last == undone
    assert found(file, joining.advance("n1")).validity.last is None


def test_a_full_stop_settles_the_ring_that_has_the_data():
    copying = ring().next("n1", "changed", put=[Place("n4", 1.0, "", 0)], lost=["n3"])
    for record, ids in (copying, ("n1", "n2")), (copying.advance("n1"), ("n1", "n2", "n4")):
        stop = record.with_absence(
            "n1", "stop", Absence(tuple(MemberGeneration(item, 7) for item in record.holder_ids), 60)
        )
        assert (decode_record(stop.text).ids, stop.step) == (ids, "settled")
        assert found(replace(FILE, record=stop.text)).newest(record) == stop


def test_the_saved_record_replaces_only_an_earlier_one_of_the_same_ring():
    assert found().newest(ring()) == STOPPED
    for other in (ring(IDS[:2]), ring(cluster_id="f" * 16), STOPPED.with_absence("n1", "back", None)):
        assert found().newest(other) is other


def test_a_stop_is_added_to_its_rivals_and_keeps_their_admin_commands():
    drain = ring().amend("n2", "drain", ring().admin_commands._replace(drained=("n3",)))
    for rival in drain, drain.next("n2", "n3 removed", remove=["n3"]):
        upheld = decode_record(uphold_stop(STOPPED, rival, "n1").text)
        assert (upheld.places, upheld.full_stop) == (STOPPED.places, STOPPED.absence)
        assert upheld.admin_commands == rival.admin_commands
        assert upheld.version > max(STOPPED.version, rival.version)


def test_a_member_that_a_rival_has_lost_stays_out_of_the_stop():
    upheld = decode_record(found().newest(ring().next("n2", "n3 removed", lost=["n3"])).text)
    assert upheld.ids == upheld.full_stop.ids == ("n1", "n2")
    assert found(FILE, upheld).validity.kind == "full"


def test_a_stop_takes_a_switch_back_but_no_settled_change():
    copying = ring().next("n1", "n4 joined", put=[Place("n4", 1.0, "", 0)])
    stop, switch = copying.with_absence("n1", "stop", STOPPED.absence), copying.advance("n2")
    upheld, settled = decode_record(uphold_stop(stop, switch, "n1").text), switch.advance("n2")
    assert (upheld.places, upheld.full_stop) == (stop.places, stop.absence)
    assert found(replace(FILE, record=upheld.text)).newest(switch) == upheld
    assert uphold_stop(upheld, settled, "n1") is settled


def test_a_stop_does_not_return_once_it_has_ended_or_the_data_has_moved():
    for later in (
        STOPPED.with_absence("n2", "back", None),
        STOPPED.next("n2", "removed while restarting", lost=["n3"]),
        ring().next("n2", "n3 removed", remove=["n3"]).advance("n2"),
        ring(cluster_id="f" * 16).next("n2", "n3 removed", remove=["n3"]),
        stopped(ring(), epoch=8),
        ring().next("n2", "n1 removed", lost=["n1"]),
    ):
        assert uphold_stop(STOPPED, later, "n1") is later


def test_only_a_process_that_the_stop_names_upholds_it_in_either_order():
    rival = ring().next("n2", "n3 removed", remove=["n3"], above=5)
    named, restarted = (Member("n1", "", "", "", epoch) for epoch in (7, 8))
    for known, offered in (STOPPED, rival), (rival, STOPPED):
        assert uphold_own_stop(known, offered, named).text == uphold_stop(STOPPED, rival, "n1").text
        assert uphold_own_stop(known, offered, restarted) is offered
