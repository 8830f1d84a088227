"""Golden bytes of the peer operations: a request and its reply each.

`peer_version_10.json` has the frames that the nodes of a cluster at version 10 exchange, and
`peer_version_11.json` those that its release adds.
"""

import json
from pathlib import Path

import msgpack
import pytest

from zephyr.protocol import operations as op
from zephyr.protocol.frames import decode_frame, encode_reply, encode_request
from zephyr.protocol.keys import DatabaseKey
from zephyr.protocol.loss_report import LossReport, pack_reports
from zephyr.protocol.model import (
    Outcome,
    PrefixSum,
    Preview,
    PreviewText,
    UpdateRequest,
    ValueFacts,
)
from zephyr.protocol.pages import GHOST, SlotPart, pack_page
from zephyr.protocol.peer import LENGTH_BYTES, Status
from zephyr.protocol.requests import Signal
from zephyr.protocol.slot_states import IN_SYNC, RESUMED, UNTRUSTED, SlotState, pack_states
from zephyr.redis.draft import Draft
from zephyr.redis.dumps import LEND, RESTORE_TYPED, dump, lend
from zephyr.redis.replies import NULL_ARRAY, Error, pack_reply
from zephyr.replication.loss.completeness import (
    COMPLETE,
    EMPTY,
    LACKS_VALUES,
    PARTIAL,
    SAVED,
    WAS_COMPLETE,
    pack_completeness,
)
from zephyr.replication.paxos.difference import difference_of
from zephyr.replication.paxos.dispatch import TAKES_LONG
from zephyr.replication.repair.value_check import NEWER_VERSION, NO_VALUE, OLDER_VALUE, SAME_VALUE
from zephyr.resources.slices import at_once
from zephyr.store.entry import UnpackedEntry
from zephyr.store.large.body import Span, empty_body
from zephyr.store.large.head import delta_of, pack_cut, pack_delta, pack_pair, without_change
from zephyr.store.record import (
    VERSION_ZERO,
    HybridLogicalClock,
    ValueType,
    head_extensions,
    pack_record,
    type_extension,
    version_after,
)
from zephyr.store.removals import DELETION, eviction_removal
from zephyr.updates.codec import encode_outcome, encode_update, pack_outcome

NOW_MS, EXPIRY_MS = 1_700_000_004_000, 1_800_000_000_000
VERSION = HybridLogicalClock("n2").stamp(1_700_000_000_000)
RECORD = pack_record(VERSION, b"value", EXPIRY_MS, b"text/plain")
KEY, SLOT, PACKED_SLOT = b"key", 12539, b"\x30\xfb"
RING = bytes.fromhex("fe74301a902000000001c3a0ad7a2f6e")
FOUND, DIGEST = op.FoundRecord(RECORD, True, VERSION_ZERO), op.FoundRecord(VERSION, True, VERSION_ZERO)
BALLOT = HybridLogicalClock("n3").stamp_update(NOW_MS)
BODY = empty_body(is_ranked=False).changed({b"field": b"value"})
STEP = pack_delta(VERSION, BALLOT, {b"field": b"value", b"gone": None}, BODY)
HEAD = pack_record(BALLOT, STEP, extensions=head_extensions(ValueType.HASH), origin=VERSION)
RANKED = empty_body(is_ranked=True).changed({b"member": bytes(8)})
CUT = delta_of(VERSION, BALLOT, [pack_pair(b"member", bytes(8)), pack_cut(1, 70_000, Span(b"a", b"bc"))], RANKED)
LOSS = pack_reports([LossReport(NOW_MS, NOW_MS + 5, ("n2", "n3"), 0b1110, 0b0110, 0b0010)])
FORWARD_ID = bytes(range(16, 32))
RECEIPT = pack_outcome(Outcome(version=VERSION, existed=True, replies=[1]), 100)
ACCEPTED = FORWARD_ID + len(RECEIPT).to_bytes(2) + RECEIPT
LONG_LINE = VERSION + b"\x8f\xff\x08\x00" + b"k" * 2048
PAYLOAD = at_once(dump(Draft(UnpackedEntry(b"v"), 0, 1)))
TYPED = [RESTORE_TYPED, KEY, b"%d" % EXPIRY_MS, PAYLOAD, b"absttl", b"replace", b"text/html"]
POPS = [[b"lpop", KEY, b"2"], [b"zrank", KEY, b"member", b"withscore"]]
FORGOTTEN, VERIFIED, CLOSED = (version_after(NOW_MS - age_ms) for age_ms in (3000, 2000, 1000))
STATES = pack_states(
    [
        (SlotState(IN_SYNC, 3, FORGOTTEN, VERIFIED, CLOSED), [SLOT, 7]),
        (SlotState(RESUMED, 2, VERSION_ZERO, VERIFIED, CLOSED), [8]),
        (SlotState(UNTRUSTED, 0, VERSION_ZERO, VERSION_ZERO, CLOSED), [9]),
    ]
)
LONG_RECORD, GROWN_RECORD = pack_record(VERSION, bytes(3000)), pack_record(BALLOT, bytes(3000) + b"more")
STUB = pack_record(VERSION, b"", extensions=type_extension(ValueType.LIST))
UPDATE = (
    op.ForwardUpdate(KEY, "increment", ((True, (VERSION,)),), b"v", b"text/plain", 500, -3, "all", 1500),
    op.UpdateOutcome("conflict", "why", RECORD, VERSION, True, answered=2, asked=3, hinted=("n3",)),
)

CASES = {
    "read of an absent key": (op.ReadRecord(KEY), op.FoundRecord(None, True, VERSION_ZERO)),
    "write": (op.WriteRecord(KEY, RECORD), op.Written(applied=True, existed=False, newest=VERSION, unix_ms=NOW_MS)),
    "read": (op.ReadRecord(KEY), FOUND),
    "digest": (op.ReadVersion(KEY), DIGEST),
    "promise": (op.ReadVersion(KEY, promised=VERSION), DIGEST),
    "repair": (op.RepairRecord(KEY, RECORD), op.Repaired(has_changed=True)),
    "drop": (op.DropRecord(KEY, VERSION), op.Repaired(has_changed=False)),
    "keep": (op.KeepHint("n3", KEY, RECORD), op.Done()),
    "batch": (
        op.Batch((op.call_of(op.ReadRecord(KEY)), op.call_of(op.ReadVersion(KEY)))),
        op.BatchAnswers(((op.OK, FOUND.encode()), (op.OK, DIGEST.encode()))),
    ),
    "fetch": (op.Fetch((KEY, b"other")), op.FetchPage(((KEY, RECORD),), 2)),
    "list": (
        op.ListKeys(SLOT, b"a", SLOT + 1, prefix=b"k", limit=10),
        op.KeyList(((KEY, VERSION, False),), SLOT + 1, b"", ()),
    ),
    "explain": (op.Explain(KEY), op.KeyState("value", VERSION, EXPIRY_MS, True, True, ("n3",))),
    "ring": (op.RingText(), op.RingText()),
    "newer ring": (op.RingText(b"{}"), op.RingText(b"{}")),
    "update": UPDATE,
    "broadcasts": (op.Broadcasts(b"packet"), op.Done()),
    "relay": (
        op.Relay("n3", *op.call_of(op.Fetch((KEY,)))),
        op.Refusal(Status.UNREACHABLE, ("there is no way to that member",)),
    ),
    "other ring": (op.ReadRecord(KEY), op.Refusal(Status.OTHER_RING, (RING,))),
    "redis commands": (
        encode_update(UpdateRequest(KEY, "commands", commands=[[b"HGETALL", KEY]]), 1.5),
        encode_outcome(Outcome(replies=[{b"field": b"value"}, [None, -1, b"bulk"], "OK", Error("ERR why")])),
    ),
    "fetch with uses": (op.Fetch((b"k",)), op.FetchPage(((b"k", RECORD),), 1, (0,))),
    "used": (op.ReportUses((b"j", b"k")), op.MissingKeys((b"k",))),
    "restore": (op.RestoreCopies(((b"k", RECORD),)), op.Done()),
    "script": (op.ShareScript(b"return 1"), op.Done()),
    "page": (op.ReadPage("/info"), op.PageText(b"{}")),
    "updates": (op.ForwardUpdates(UPDATE[:1] * 2), op.UpdateOutcomes(UPDATE[1:] * 2)),
    "hash in a database": (
        op.WriteRecord(
            DatabaseKey(15, KEY), pack_record(VERSION, b"fields", extensions=type_extension(ValueType.HASH))
        ),
        op.Written(applied=True, existed=False, newest=VERSION, unix_ms=NOW_MS),
    ),
    "count": (
        op.ListKeys(0, b"", 2048, b"", 10, database=15, value_type=1, is_counting=True),
        op.KeyList((), 2048, b"", (), counts=((7, 3),)),
    ),
    "clock": (op.ReadClock(), op.ClockReading(NOW_MS)),
    "write of a head": (op.WriteRecord(KEY, HEAD), op.Refusal(Status.NO_BODY)),
    "repair of a head": (op.RepairRecord(KEY, HEAD), op.Repaired(has_changed=True, lacks_body=True)),
    "brief read": (op.ReadRecord(KEY, is_brief=True), op.FoundRecord(without_change(HEAD), True, VERSION_ZERO)),
    "pull body": (op.PullBody(KEY, HEAD, (VERSION,)), op.BodyNews(BALLOT, False, STEP, HEAD)),
    "pull snapshot": (op.PullSnapshot(KEY, BALLOT, 0), op.SnapshotPage(*BODY.page(0))),
    "read body": (op.ReadBody(KEY, HEAD, b"\x90", 5, 1500), op.BodyReplies(b"\x90", 3000)),
    "write with an origin": (
        op.WriteRecord(KEY, pack_record(BALLOT, b"\x80", extensions=type_extension(ValueType.HASH), origin=VERSION)),
        op.Written(applied=True, existed=True, newest=BALLOT, unix_ms=NOW_MS),
    ),
    "contested write": (
        encode_update(UpdateRequest(KEY, "put", value=b"v", sent_version=VERSION), 1.5),
        encode_outcome(Outcome(version=VERSION)),
    ),
    "pull ranges": (
        op.PullRanges(SLOT.to_bytes(8) + (5).to_bytes(8) + (1).to_bytes(4), b"", has_room=True, lists_all=False),
        op.RangePage(pack_page([SlotPart(SLOT, {KEY: RECORD}, [NOW_MS], GHOST.pack(7, VERSION))]), 0, RING, b"next"),
    ),
    "slot map": (op.ReportSlotMap("n1", bytes(range(20))), op.Done()),
    "list by rank": (
        op.ListKeys(SLOT, b"a", SLOT + 2, b"k", 10, rank=7, slots=(SLOT,)),
        op.KeyList(((KEY, VERSION, False),), SLOT, KEY, (), rank=1 << 32),
    ),
    "compare tree": (
        op.CompareTree("n2", (-16384, SLOT)),
        op.TreeDigests((b"\x03" + (5).to_bytes(8) + (7).to_bytes(8), b"")),
    ),
    "count by rank": (
        op.ListKeys(SLOT, b"", SLOT + 2, b"", 10, is_counting=True, rank=1),
        op.KeyList((), SLOT + 2, b"", (), all_counts=(0, 300)),
    ),
    "posts": (
        op.PassPublications("n1", "n1/17", 5, 250, ((0, b"news", b"text"), (3, b"", b""))),
        op.Receivers((2, 0), False),
    ),
    "streams": (op.AskStreams(), op.Streams((("n1/17", 6, 40),), ("n3",))),
    "subscribers": (op.CountSubscribers(0, b"n*", ()), op.SubscriberCounts(msgpack.packb({b"news": 2}))),
    "recall": (op.Recall(KEY, BALLOT, (VERSION,)), op.Recalled(VERSION_ZERO, b"", (VERSION,))),
    "vouch": (
        op.CheckSavedKeys((KEY, DatabaseKey(15, KEY)), VERSION + BALLOT, "5f0e3a1c9b7d2468"),
        op.KeyStatements(b"\1\3"),
    ),
    "write guess": (op.FastAcceptRecord(KEY, RECORD, b"", VERSION), op.Refusal(Status.OTHER_BASE)),
    "read with an ending": (op.ReadRecord(KEY), op.FoundRecord(None, True, VERSION + eviction_removal(NOW_MS))),
    "explain with an ending": (
        op.Explain(KEY),
        op.KeyState("ghost", VERSION, 0, True, True, (), mark=VERSION + eviction_removal(NOW_MS)),
    ),
    "write of a deletion": (
        op.WriteRecord(KEY, pack_record(BALLOT, DELETION, tombstone=True)),
        op.Refusal(Status.NO_BODY),
    ),
    "farewell": (op.Farewell("n1", "n1/17", (("n1/17", 6, 40), ("n2/9", 1, 2500))), op.Done()),
    "readiness": (op.ReportReadiness("n1", NOW_MS, is_ready=True), op.Done()),
    "inspect": (
        op.Inspect(15, (KEY,), wants_preview=True),
        op.Inspected(
            (op.KeyFacts(VERSION, True, ValueFacts("set", 9, EXPIRY_MS, Preview(2, (PreviewText(b"a", 300),)))),)
        ),
    ),
    "write of a cut": (
        op.WriteRecord(KEY, pack_record(BALLOT, CUT, extensions=head_extensions(ValueType.ZSET))),
        op.Refusal(Status.NO_BODY),
    ),
    "update with extra time": (
        op.ForwardUpdate(KEY, "commands", (), msgpack.packb([[b"del", KEY]]), b"", None, 0, None, 1500, b"", 30_000),
        op.UpdateOutcome("overloaded", TAKES_LONG, None, b"", False, 0, 0, (), b""),
    ),
    "lend": (
        op.ForwardUpdate(KEY, "commands", (), msgpack.packb([[LEND], [b"del", KEY]]), b"", None, 0, None, 1500),
        op.UpdateOutcome(
            "", "", None, VERSION, True, 2, 3, (), pack_reply([lend(Draft(UnpackedEntry(b"v"), 0, 1)), 1])
        ),
    ),
    "read body of a busy owner": (op.ReadBody(KEY, HEAD, b"\x90", 5, 0, "n1"), op.Refusal(Status.BUSY)),
    "read body in a queue": (op.ReadBody(KEY, HEAD, b"\x90", 5, 0, "n1", 8), op.BodyReplies(b"\x90")),
    "await parts": (op.AwaitParts("n1", (8).to_bytes(8), 9), op.QueuedParts((8).to_bytes(8))),
    "busy": (op.AskBusy(), op.BusyReport(is_busy=True)),
    "update without room": (
        op.ForwardUpdate(KEY, "commands", (), msgpack.packb([[b"getdel", KEY]]), b"", None, 0, None, 1500, b"", 0, 512),
        op.UpdateOutcome("", "", None, b"", False, 2, 3, (), pack_reply(Error("ERR no room")), missing_bytes=9000),
    ),
    "maps in use": (op.ReportSlotMap("n1", bytes(range(20)), ((bytes(20), 7), (b"", 3000)), 4000), op.Done()),
    "script with a refusal": (
        op.ForwardUpdate(KEY, "commands", (), msgpack.packb([[b"eval", b"", b"0"]]), b"", None, 0, None, 1500),
        op.UpdateOutcome(
            "", "", None, b"", False, 2, 3, (), b"\x91\x01", unused=pack_reply([Error("ERR no", "unsupported")])
        ),
    ),
    "update that takes long": (
        op.ForwardUpdate(KEY, "commands", (), msgpack.packb([[b"del", KEY]]), b"", None, 0, None, 1500),
        op.UpdateOutcome("overloaded", "in any words", None, b"", False, 0, 0, (), signal=1),
    ),
    "changes": (
        op.AskChanges(1_700_000_000_000, 7),
        op.Changes(1_700_000_000_000, 8, VERSION + b"\x88\x03" + KEY, False, True, bytes(range(16)), True, 3, False),
    ),
    "tracked update": (
        op.ForwardUpdate(KEY, "commands", (), msgpack.packb([[b"get", KEY]]), b"", None, 0, None, 900, is_tracked=True),
        op.UpdateOutcome("", "", None, b"", False, 2, 3, (), pack_reply([None]), reads=1, seen=VERSION + b"\x01"),
    ),
    "ranges with grades": (
        op.PullRanges(SLOT.to_bytes(8) + bytes(12), b"", has_room=True, lists_all=False, wants_completeness=True),
        op.RangePage(
            b"", 6, bytes(16), b"", False, bytes([EMPTY, PARTIAL, SAVED, LACKS_VALUES, WAS_COMPLETE, COMPLETE]), LOSS
        ),
    ),
    "loss reports": (op.LossReports(LOSS), op.LossReports(b"")),
    "offer of a confirmation": (
        op.ForwardUpdate(
            b"k", "confirm", (), b"", b"", None, 0, None, 9, VERSION, forward_id=FORWARD_ID, witnesses=("n2",)
        ),
        op.UpdateOutcome("unavailable", "refused", None, b"", False, 0, 0, (), signal=Signal.FENCED.value),
    ),
    "accept": (
        op.AcceptWithReceipts(b"k", VERSION + b"\0v", b"", b"", ACCEPTED),
        op.Written(True, True, VERSION, NOW_MS),
    ),
    "fenced fast accept": (
        op.AcceptWithReceipts(b"k", VERSION + b"\0v", VERSION, bytes(16), ACCEPTED),
        op.Refusal(Status.FENCED, (FORWARD_ID,)),
    ),
    "abstention": (op.ReadVersion(b"k", VERSION), op.Refusal(Status.ABSTAINS)),
    "fence": (op.Fence(FORWARD_ID), op.FenceReply(is_fenced=True)),
    "receipt": (op.Fence(FORWARD_ID), op.FenceReply(RECEIPT, VERSION, bytes(range(16)))),
    "change of a long key": (
        op.AskChanges(1_700_000_000_000, 7),
        op.Changes(1_700_000_000_000, 8, LONG_LINE, False, True, bytes(range(16)), True, 3, False),
    ),
    "list with all copies": (
        op.ListKeys(SLOT, b"", SLOT + 1, b"", 10, rank=1),
        op.KeyList((), SLOT + 1, b"", (), has_all_copies=True),
    ),
    "forgotten": (op.AskForgotten(NOW_MS, awaits_sync=True, isolation="pause"), op.ForgottenSlots(b"\5\0")),
    "check keys": (op.CheckKeys((KEY, DatabaseKey(15, KEY)), VERSION + BALLOT), op.KeyStatements(b"\1\2")),
    "check keys since a time": (op.CheckKeys((KEY,), VERSION, NOW_MS), op.KeyStatements(b"\4")),
    "list with a group": (
        op.ListKeys(SLOT, b"", SLOT + 1, b"", 10, 16, rank=1),
        op.KeyList(((b"{t}", VERSION, False),), SLOT + 1, b"", (), groups=((b"{t}", (b"{t}a", b"b{t}")),)),
    ),
    "restore with a content type": (
        op.ForwardUpdate(KEY, "commands", (), msgpack.packb([TYPED]), b"", None, 0, None, 1500),
        op.UpdateOutcome("", "", None, VERSION, False, 2, 3, (), pack_reply(["OK"])),
    ),
    "forgotten with reports": (op.AskForgotten(5, True, "pause"), op.ForgottenSlots(b"", LOSS)),
    "ranges with spreads": (
        op.PullRanges(SLOT.to_bytes(8) + bytes(12), b"", has_room=True, lists_all=False, wants_completeness=True),
        op.RangePage(
            b"", 2, bytes(16), b"", False, bytes([pack_completeness(COMPLETE, 3), pack_completeness(SAVED, 7)]), LOSS
        ),
    ),
    "sample with TTLs": (op.SampleKeys(0, b"", 0, ("n1",), 256), op.Sampled(7, 2, (PrefixSum(b"ey:", 5, 900, 300),))),
    "null array": (
        op.ForwardUpdate(KEY, "commands", (), msgpack.packb(POPS), b"", None, 0, None, 1500),
        op.UpdateOutcome("", "", None, VERSION, False, 2, 3, (), pack_reply([NULL_ARRAY, [0, 1.5]])),
    ),
    # Cluster version 11.
    "read of a verified value": (op.ReadRecord(KEY), op.FoundRecord(RECORD, True, VERIFIED)),
    "read of a forgotten key": (op.ReadRecord(KEY), op.FoundRecord(None, True, VERSION_ZERO + FORGOTTEN)),
    "read of a forgotten key with an ending": (
        op.ReadVersion(KEY),
        op.FoundRecord(b"", True, VERSION + eviction_removal(NOW_MS) + FORGOTTEN),
    ),
    "repair of a verified value": (op.RepairRecord(KEY, RECORD, verified=VERIFIED), op.Repaired(has_changed=True)),
    "ranges with states": (
        op.PullRanges(SLOT.to_bytes(8) + bytes(12), b"", has_room=True, lists_all=False, close=CLOSED),
        op.RangePage(b"", 1, RING, states=STATES),
    ),
    "fetch with states": (op.Fetch((KEY,)), op.FetchPage(((KEY, RECORD),), 1, (0,), STATES)),
    "restore with states": (op.RestoreCopies(((KEY, RECORD),), STATES), op.Done()),
    "confirm": (
        op.ConfirmValues((KEY, DatabaseKey(15, KEY), b"a", b"b"), VERSION * 3 + BALLOT, CLOSED),
        op.Confirmations(bytes([NO_VALUE, OLDER_VALUE, SAME_VALUE, NEWER_VERSION]), STATES),
    ),
    "compare tree and close": (
        op.CompareTree("n2", (-16384,), CLOSED),
        op.TreeDigests((b"",), CLOSED, VERSION, FORGOTTEN, RING, NOW_MS),
    ),
    "list with states": (
        op.ListKeys(SLOT, b"", SLOT + 1, b"", 10, rank=1),
        op.KeyList((), SLOT + 1, b"", (), has_all_copies=True, states=STATES, newest_ghost=VERSION),
    ),
    "inspect with states": (op.Inspect(0, (KEY,), wants_preview=False), op.Inspected((None,), STATES)),
    "loss reports with a time of last hearing": (
        op.LossReports(pack_reports([LossReport(NOW_MS, NOW_MS + 5, ("n2",), 0b110, 0b10, 0, NOW_MS - 4000)])),
        op.LossReports(b""),
    ),
    "difference": (
        op.AcceptDifference(KEY, difference_of(LONG_RECORD, GROWN_RECORD), VERSION, bytes(16), ACCEPTED),
        op.Refusal(Status.NO_BASE),
    ),
    "many keys": (
        op.ReadKeys((KEY, DatabaseKey(15, KEY), b"absent", b"left out"), 1),
        op.FoundKeys((RECORD, VERSION, b"", b""), (VERIFIED, VERIFIED, VERSION_ZERO + FORGOTTEN, b"")),
    ),
    "replies with a stub": (
        op.ReadReplies(KEY, msgpack.packb([[b"llen", KEY]]), 5),
        op.FoundReplies(STUB + pack_reply([100]), True, VERIFIED, 2),
    ),
}
NO_LONGER_SENT = {"script with a refusal"}
GOLDEN = {
    name: frames
    for version in (10, 11)
    for name, frames in json.loads(Path(__file__).with_name(f"peer_version_{version}.json").read_text()).items()
}


def frames_of(name: str) -> list:
    return [decode_frame(bytes.fromhex(text)[LENGTH_BYTES:]) for text in GOLDEN[name]]


def encoded(request: op.Message, reply: op.Message | op.Refusal) -> list[str]:
    operation, arguments = op.call_of(request)
    answer = reply if isinstance(reply, op.Refusal) else (op.OK, reply.encode())
    return [encode_request(7, operation, bytes(range(16)), 2000, arguments).hex(), encode_reply(7, *answer).hex()]


@pytest.mark.parametrize("name", sorted(CASES | GOLDEN))
def test_golden_bytes_are_read_and_are_what_this_release_sends(name):
    assert name in NO_LONGER_SENT or encoded(*CASES[name]) == GOLDEN.get(name)
    request, reply = frames_of(name)
    spec = op.OPERATIONS[request.operation]
    assert spec.request.decode(request.arguments) == CASES[name][0]
    assert op.decode_answer(reply.status, reply.payload, spec.reply) == CASES[name][1]


def test_each_operation_has_golden_bytes():
    assert {spec.request for spec in op.OPERATIONS.values()} == {type(request) for request, _ in CASES.values()}


def test_the_numbers_of_retired_operations_have_no_new_meaning():
    assert op.OPERATIONS.keys().isdisjoint({5, 15})


def test_a_sum_of_a_sample_may_grow():
    assert op.Sampled.decode((7, 2, ((b"ey:", 5, 900, 300, b"later"),))).sums == (PrefixSum(b"ey:", 5, 900, 300),)


def test_fields_of_a_later_release_are_skipped():
    for message in [message for pair in CASES.values() for message in pair if isinstance(message, op.Message)]:
        if not isinstance(message, op._ListMessage):
            fields = [getattr(message, name) for name in message.__struct_fields__]
            grown = decode_frame(encode_reply(7, op.OK, (*fields, b"later", {"also": 1}))[LENGTH_BYTES:])
            assert type(message).decode(grown.payload) == message


def test_frames_may_grow_too():
    for text, frame in zip(GOLDEN["read"], frames_of("read"), strict=True):
        fields = msgpack.unpackb(bytes.fromhex(text)[LENGTH_BYTES:])
        assert decode_frame(msgpack.packb([*fields, "later"])) == frame
