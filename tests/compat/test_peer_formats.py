"""Golden bytes of the peer operations: a request and its reply each.

`peer_version_10.json` has the frames that the nodes of a cluster at version 10 exchange, and
`peer_version_11.json` those that its release adds.
"""

import json
from pathlib import Path

import msgpack
import pytest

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
from zephyr.protocol.operations.cluster import (
    Broadcasts,
    PageText,
    ReadPage,
    Relay,
    ReportReadiness,
    ReportSlotMap,
    RingText,
    ShareScript,
)
from zephyr.protocol.operations.large import (
    AskBusy,
    AwaitParts,
    BodyNews,
    BodyReplies,
    BusyReport,
    PullBody,
    PullSnapshot,
    QueuedParts,
    ReadBody,
    SnapshotPage,
)
from zephyr.protocol.operations.message import OK, Done, ListMessage, Message
from zephyr.protocol.operations.pubsub import (
    AskStreams,
    CountSubscribers,
    Farewell,
    PassPublications,
    Receivers,
    Streams,
    SubscriberCounts,
)
from zephyr.protocol.operations.queries import (
    ClockReading,
    Explain,
    Inspect,
    Inspected,
    KeyFacts,
    KeyList,
    KeyState,
    ListKeys,
    ReadClock,
    Sampled,
    SampleKeys,
)
from zephyr.protocol.operations.refusals import Refusal, decode_answer
from zephyr.protocol.operations.repair import (
    AskForgotten,
    CheckKeys,
    CheckSavedKeys,
    CompareTree,
    Confirmations,
    ConfirmValues,
    Fetch,
    FetchPage,
    ForgottenSlots,
    KeyStatements,
    LossReports,
    MissingKeys,
    PullRanges,
    RangePage,
    ReportUses,
    RestoreCopies,
    TreeDigests,
)
from zephyr.protocol.operations.single_keys import (
    Batch,
    BatchAnswers,
    DropRecord,
    FastAcceptRecord,
    FoundKeys,
    FoundRecord,
    FoundReplies,
    KeepHint,
    ReadKeys,
    ReadRecord,
    ReadReplies,
    ReadVersion,
    Repaired,
    RepairRecord,
    WriteRecord,
    Written,
)
from zephyr.protocol.operations.table import OPERATIONS, call_of
from zephyr.protocol.operations.tracking import AskChanges, Changes
from zephyr.protocol.operations.updates import (
    AcceptDifference,
    AcceptWithReceipts,
    Fence,
    FenceReply,
    ForwardUpdate,
    ForwardUpdates,
    Recall,
    Recalled,
    UpdateOutcome,
    UpdateOutcomes,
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
FOUND, DIGEST = FoundRecord(RECORD, True, VERSION_ZERO), FoundRecord(VERSION, True, VERSION_ZERO)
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
    ForwardUpdate(KEY, "increment", ((True, (VERSION,)),), b"v", b"text/plain", 500, -3, "all", 1500),
    UpdateOutcome("conflict", "why", RECORD, VERSION, True, answered=2, asked=3, hinted=("n3",)),
)

CASES = {
    "read of an absent key": (ReadRecord(KEY), FoundRecord(None, True, VERSION_ZERO)),
    "write": (WriteRecord(KEY, RECORD), Written(applied=True, existed=False, newest=VERSION, unix_ms=NOW_MS)),
    "read": (ReadRecord(KEY), FOUND),
    "digest": (ReadVersion(KEY), DIGEST),
    "promise": (ReadVersion(KEY, promised=VERSION), DIGEST),
    "repair": (RepairRecord(KEY, RECORD), Repaired(has_changed=True)),
    "drop": (DropRecord(KEY, VERSION), Repaired(has_changed=False)),
    "keep": (KeepHint("n3", KEY, RECORD), Done()),
    "batch": (
        Batch((call_of(ReadRecord(KEY)), call_of(ReadVersion(KEY)))),
        BatchAnswers(((OK, FOUND.encode()), (OK, DIGEST.encode()))),
    ),
    "fetch": (Fetch((KEY, b"other")), FetchPage(((KEY, RECORD),), 2)),
    "list": (
        ListKeys(SLOT, b"a", SLOT + 1, prefix=b"k", limit=10),
        KeyList(((KEY, VERSION, False),), SLOT + 1, b"", ()),
    ),
    "explain": (Explain(KEY), KeyState("value", VERSION, EXPIRY_MS, True, True, ("n3",))),
    "ring": (RingText(), RingText()),
    "newer ring": (RingText(b"{}"), RingText(b"{}")),
    "update": UPDATE,
    "broadcasts": (Broadcasts(b"packet"), Done()),
    "relay": (
        Relay("n3", *call_of(Fetch((KEY,)))),
        Refusal(Status.UNREACHABLE, ("there is no way to that member",)),
    ),
    "other ring": (ReadRecord(KEY), Refusal(Status.OTHER_RING, (RING,))),
    "redis commands": (
        encode_update(UpdateRequest(KEY, "commands", commands=[[b"HGETALL", KEY]]), 1.5),
        encode_outcome(Outcome(replies=[{b"field": b"value"}, [None, -1, b"bulk"], "OK", Error("ERR why")])),
    ),
    "fetch with uses": (Fetch((b"k",)), FetchPage(((b"k", RECORD),), 1, (0,))),
    "used": (ReportUses((b"j", b"k")), MissingKeys((b"k",))),
    "restore": (RestoreCopies(((b"k", RECORD),)), Done()),
    "script": (ShareScript(b"return 1"), Done()),
    "page": (ReadPage("/info"), PageText(b"{}")),
    "updates": (ForwardUpdates(UPDATE[:1] * 2), UpdateOutcomes(UPDATE[1:] * 2)),
    "hash in a database": (
        WriteRecord(DatabaseKey(15, KEY), pack_record(VERSION, b"fields", extensions=type_extension(ValueType.HASH))),
        Written(applied=True, existed=False, newest=VERSION, unix_ms=NOW_MS),
    ),
    "count": (
        ListKeys(0, b"", 2048, b"", 10, database=15, value_type=1, is_counting=True),
        KeyList((), 2048, b"", (), counts=((7, 3),)),
    ),
    "clock": (ReadClock(), ClockReading(NOW_MS)),
    "write of a head": (WriteRecord(KEY, HEAD), Refusal(Status.NO_BODY)),
    "repair of a head": (RepairRecord(KEY, HEAD), Repaired(has_changed=True, lacks_body=True)),
    "brief read": (ReadRecord(KEY, is_brief=True), FoundRecord(without_change(HEAD), True, VERSION_ZERO)),
    "pull body": (PullBody(KEY, HEAD, (VERSION,)), BodyNews(BALLOT, False, STEP, HEAD)),
    "pull snapshot": (PullSnapshot(KEY, BALLOT, 0), SnapshotPage(*BODY.page(0))),
    "read body": (ReadBody(KEY, HEAD, b"\x90", 5, 1500), BodyReplies(b"\x90", 3000)),
    "write with an origin": (
        WriteRecord(KEY, pack_record(BALLOT, b"\x80", extensions=type_extension(ValueType.HASH), origin=VERSION)),
        Written(applied=True, existed=True, newest=BALLOT, unix_ms=NOW_MS),
    ),
    "contested write": (
        encode_update(UpdateRequest(KEY, "put", value=b"v", sent_version=VERSION), 1.5),
        encode_outcome(Outcome(version=VERSION)),
    ),
    "pull ranges": (
        PullRanges(SLOT.to_bytes(8) + (5).to_bytes(8) + (1).to_bytes(4), b"", has_room=True, lists_all=False),
        RangePage(pack_page([SlotPart(SLOT, {KEY: RECORD}, [NOW_MS], GHOST.pack(7, VERSION))]), 0, RING, b"next"),
    ),
    "slot map": (ReportSlotMap("n1", bytes(range(20))), Done()),
    "list by rank": (
        ListKeys(SLOT, b"a", SLOT + 2, b"k", 10, rank=7, slots=(SLOT,)),
        KeyList(((KEY, VERSION, False),), SLOT, KEY, (), rank=1 << 32),
    ),
    "compare tree": (
        CompareTree("n2", (-16384, SLOT)),
        TreeDigests((b"\x03" + (5).to_bytes(8) + (7).to_bytes(8), b"")),
    ),
    "count by rank": (
        ListKeys(SLOT, b"", SLOT + 2, b"", 10, is_counting=True, rank=1),
        KeyList((), SLOT + 2, b"", (), all_counts=(0, 300)),
    ),
    "posts": (
        PassPublications("n1", "n1/17", 5, 250, ((0, b"news", b"text"), (3, b"", b""))),
        Receivers((2, 0), False),
    ),
    "streams": (AskStreams(), Streams((("n1/17", 6, 40),), ("n3",))),
    "subscribers": (CountSubscribers(0, b"n*", ()), SubscriberCounts(msgpack.packb({b"news": 2}))),
    "recall": (Recall(KEY, BALLOT, (VERSION,)), Recalled(VERSION_ZERO, b"", (VERSION,))),
    "vouch": (
        CheckSavedKeys((KEY, DatabaseKey(15, KEY)), VERSION + BALLOT, "5f0e3a1c9b7d2468"),
        KeyStatements(b"\1\3"),
    ),
    "write guess": (FastAcceptRecord(KEY, RECORD, b"", VERSION), Refusal(Status.OTHER_BASE)),
    "read with an ending": (ReadRecord(KEY), FoundRecord(None, True, VERSION + eviction_removal(NOW_MS))),
    "explain with an ending": (
        Explain(KEY),
        KeyState("ghost", VERSION, 0, True, True, (), mark=VERSION + eviction_removal(NOW_MS)),
    ),
    "write of a deletion": (
        WriteRecord(KEY, pack_record(BALLOT, DELETION, tombstone=True)),
        Refusal(Status.NO_BODY),
    ),
    "farewell": (Farewell("n1", "n1/17", (("n1/17", 6, 40), ("n2/9", 1, 2500))), Done()),
    "readiness": (ReportReadiness("n1", NOW_MS, is_ready=True), Done()),
    "inspect": (
        Inspect(15, (KEY,), wants_preview=True),
        Inspected((KeyFacts(VERSION, True, ValueFacts("set", 9, EXPIRY_MS, Preview(2, (PreviewText(b"a", 300),)))),)),
    ),
    "write of a cut": (
        WriteRecord(KEY, pack_record(BALLOT, CUT, extensions=head_extensions(ValueType.ZSET))),
        Refusal(Status.NO_BODY),
    ),
    "update with extra time": (
        ForwardUpdate(KEY, "commands", (), msgpack.packb([[b"del", KEY]]), b"", None, 0, None, 1500, b"", 30_000),
        UpdateOutcome("overloaded", TAKES_LONG, None, b"", False, 0, 0, (), b""),
    ),
    "lend": (
        ForwardUpdate(KEY, "commands", (), msgpack.packb([[LEND], [b"del", KEY]]), b"", None, 0, None, 1500),
        UpdateOutcome("", "", None, VERSION, True, 2, 3, (), pack_reply([lend(Draft(UnpackedEntry(b"v"), 0, 1)), 1])),
    ),
    "read body of a busy owner": (ReadBody(KEY, HEAD, b"\x90", 5, 0, "n1"), Refusal(Status.BUSY)),
    "read body in a queue": (ReadBody(KEY, HEAD, b"\x90", 5, 0, "n1", 8), BodyReplies(b"\x90")),
    "await parts": (AwaitParts("n1", (8).to_bytes(8), 9), QueuedParts((8).to_bytes(8))),
    "busy": (AskBusy(), BusyReport(is_busy=True)),
    "update without room": (
        ForwardUpdate(KEY, "commands", (), msgpack.packb([[b"getdel", KEY]]), b"", None, 0, None, 1500, b"", 0, 512),
        UpdateOutcome("", "", None, b"", False, 2, 3, (), pack_reply(Error("ERR no room")), missing_bytes=9000),
    ),
    "maps in use": (ReportSlotMap("n1", bytes(range(20)), ((bytes(20), 7), (b"", 3000)), 4000), Done()),
    "script with a refusal": (
        ForwardUpdate(KEY, "commands", (), msgpack.packb([[b"eval", b"", b"0"]]), b"", None, 0, None, 1500),
        UpdateOutcome(
            "", "", None, b"", False, 2, 3, (), b"\x91\x01", unused=pack_reply([Error("ERR no", "unsupported")])
        ),
    ),
    "update that takes long": (
        ForwardUpdate(KEY, "commands", (), msgpack.packb([[b"del", KEY]]), b"", None, 0, None, 1500),
        UpdateOutcome("overloaded", "in any words", None, b"", False, 0, 0, (), signal=1),
    ),
    "changes": (
        AskChanges(1_700_000_000_000, 7),
        Changes(1_700_000_000_000, 8, VERSION + b"\x88\x03" + KEY, False, True, bytes(range(16)), True, 3, False),
    ),
    "tracked update": (
        ForwardUpdate(KEY, "commands", (), msgpack.packb([[b"get", KEY]]), b"", None, 0, None, 900, is_tracked=True),
        UpdateOutcome("", "", None, b"", False, 2, 3, (), pack_reply([None]), reads=1, seen=VERSION + b"\x01"),
    ),
    "ranges with grades": (
        PullRanges(SLOT.to_bytes(8) + bytes(12), b"", has_room=True, lists_all=False, wants_completeness=True),
        RangePage(
            b"", 6, bytes(16), b"", False, bytes([EMPTY, PARTIAL, SAVED, LACKS_VALUES, WAS_COMPLETE, COMPLETE]), LOSS
        ),
    ),
    "loss reports": (LossReports(LOSS), LossReports(b"")),
    "offer of a confirmation": (
        ForwardUpdate(
            b"k", "confirm", (), b"", b"", None, 0, None, 9, VERSION, forward_id=FORWARD_ID, witnesses=("n2",)
        ),
        UpdateOutcome("unavailable", "refused", None, b"", False, 0, 0, (), signal=Signal.FENCED.value),
    ),
    "accept": (
        AcceptWithReceipts(b"k", VERSION + b"\0v", b"", b"", ACCEPTED),
        Written(True, True, VERSION, NOW_MS),
    ),
    "fenced fast accept": (
        AcceptWithReceipts(b"k", VERSION + b"\0v", VERSION, bytes(16), ACCEPTED),
        Refusal(Status.FENCED, (FORWARD_ID,)),
    ),
    "abstention": (ReadVersion(b"k", VERSION), Refusal(Status.ABSTAINS)),
    "fence": (Fence(FORWARD_ID), FenceReply(is_fenced=True)),
    "receipt": (Fence(FORWARD_ID), FenceReply(RECEIPT, VERSION, bytes(range(16)))),
    "change of a long key": (
        AskChanges(1_700_000_000_000, 7),
        Changes(1_700_000_000_000, 8, LONG_LINE, False, True, bytes(range(16)), True, 3, False),
    ),
    "list with all copies": (
        ListKeys(SLOT, b"", SLOT + 1, b"", 10, rank=1),
        KeyList((), SLOT + 1, b"", (), has_all_copies=True),
    ),
    "forgotten": (AskForgotten(NOW_MS, awaits_sync=True, isolation="pause"), ForgottenSlots(b"\5\0")),
    "check keys": (CheckKeys((KEY, DatabaseKey(15, KEY)), VERSION + BALLOT), KeyStatements(b"\1\2")),
    "check keys since a time": (CheckKeys((KEY,), VERSION, NOW_MS), KeyStatements(b"\4")),
    "list with a group": (
        ListKeys(SLOT, b"", SLOT + 1, b"", 10, 16, rank=1),
        KeyList(((b"{t}", VERSION, False),), SLOT + 1, b"", (), groups=((b"{t}", (b"{t}a", b"b{t}")),)),
    ),
    "restore with a content type": (
        ForwardUpdate(KEY, "commands", (), msgpack.packb([TYPED]), b"", None, 0, None, 1500),
        UpdateOutcome("", "", None, VERSION, False, 2, 3, (), pack_reply(["OK"])),
    ),
    "forgotten with reports": (AskForgotten(5, True, "pause"), ForgottenSlots(b"", LOSS)),
    "ranges with spreads": (
        PullRanges(SLOT.to_bytes(8) + bytes(12), b"", has_room=True, lists_all=False, wants_completeness=True),
        RangePage(
            b"", 2, bytes(16), b"", False, bytes([pack_completeness(COMPLETE, 3), pack_completeness(SAVED, 7)]), LOSS
        ),
    ),
    "sample with TTLs": (SampleKeys(0, b"", 0, ("n1",), 256), Sampled(7, 2, (PrefixSum(b"ey:", 5, 900, 300),))),
    "null array": (
        ForwardUpdate(KEY, "commands", (), msgpack.packb(POPS), b"", None, 0, None, 1500),
        UpdateOutcome("", "", None, VERSION, False, 2, 3, (), pack_reply([NULL_ARRAY, [0, 1.5]])),
    ),
    # Cluster version 11.
    "read of a verified value": (ReadRecord(KEY), FoundRecord(RECORD, True, VERIFIED)),
    "read of a forgotten key": (ReadRecord(KEY), FoundRecord(None, True, VERSION_ZERO + FORGOTTEN)),
    "read of a forgotten key with an ending": (
        ReadVersion(KEY),
        FoundRecord(b"", True, VERSION + eviction_removal(NOW_MS) + FORGOTTEN),
    ),
    "repair of a verified value": (RepairRecord(KEY, RECORD, verified=VERIFIED), Repaired(has_changed=True)),
    "ranges with states": (
        PullRanges(SLOT.to_bytes(8) + bytes(12), b"", has_room=True, lists_all=False, close=CLOSED),
        RangePage(b"", 1, RING, states=STATES),
    ),
    "fetch with states": (Fetch((KEY,)), FetchPage(((KEY, RECORD),), 1, (0,), STATES)),
    "restore with states": (RestoreCopies(((KEY, RECORD),), STATES), Done()),
    "confirm": (
        ConfirmValues((KEY, DatabaseKey(15, KEY), b"a", b"b"), VERSION * 3 + BALLOT, CLOSED),
        Confirmations(bytes([NO_VALUE, OLDER_VALUE, SAME_VALUE, NEWER_VERSION]), STATES),
    ),
    "compare tree and close": (
        CompareTree("n2", (-16384,), CLOSED),
        TreeDigests((b"",), CLOSED, VERSION, FORGOTTEN, RING, NOW_MS),
    ),
    "list with states": (
        ListKeys(SLOT, b"", SLOT + 1, b"", 10, rank=1),
        KeyList((), SLOT + 1, b"", (), has_all_copies=True, states=STATES, newest_ghost=VERSION),
    ),
    "inspect with states": (Inspect(0, (KEY,), wants_preview=False), Inspected((None,), STATES)),
    "loss reports with a time of last hearing": (
        LossReports(pack_reports([LossReport(NOW_MS, NOW_MS + 5, ("n2",), 0b110, 0b10, 0, NOW_MS - 4000)])),
        LossReports(b""),
    ),
    "difference": (
        AcceptDifference(KEY, difference_of(LONG_RECORD, GROWN_RECORD), VERSION, bytes(16), ACCEPTED),
        Refusal(Status.NO_BASE),
    ),
    "many keys": (
        ReadKeys((KEY, DatabaseKey(15, KEY), b"absent", b"left out"), 1),
        FoundKeys((RECORD, VERSION, b"", b""), (VERIFIED, VERIFIED, VERSION_ZERO + FORGOTTEN, b"")),
    ),
    "replies with a stub": (
        ReadReplies(KEY, msgpack.packb([[b"llen", KEY]]), 5),
        FoundReplies(STUB + pack_reply([100]), True, VERIFIED, 2),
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


def encoded(request: Message, reply: Message | Refusal) -> list[str]:
    operation, arguments = call_of(request)
    answer = reply if isinstance(reply, Refusal) else (OK, reply.encode())
    return [encode_request(7, operation, bytes(range(16)), 2000, arguments).hex(), encode_reply(7, *answer).hex()]


@pytest.mark.parametrize("name", sorted(CASES | GOLDEN))
def test_golden_bytes_are_read_and_are_what_this_release_sends(name):
    assert name in NO_LONGER_SENT or encoded(*CASES[name]) == GOLDEN.get(name)
    request, reply = frames_of(name)
    spec = OPERATIONS[request.operation]
    assert spec.request.decode(request.arguments) == CASES[name][0]
    assert decode_answer(reply.status, reply.payload, spec.reply) == CASES[name][1]


def test_each_operation_has_golden_bytes():
    assert {spec.request for spec in OPERATIONS.values()} == {type(request) for request, _ in CASES.values()}


def test_the_numbers_of_retired_operations_have_no_new_meaning():
    assert OPERATIONS.keys().isdisjoint({5, 15})


def test_a_sum_of_a_sample_may_grow():
    assert Sampled.decode((7, 2, ((b"ey:", 5, 900, 300, b"later"),))).sums == (PrefixSum(b"ey:", 5, 900, 300),)


def test_fields_of_a_later_release_are_skipped():
    for message in [message for pair in CASES.values() for message in pair if isinstance(message, Message)]:
        if not isinstance(message, ListMessage):
            fields = [getattr(message, name) for name in message.__struct_fields__]
            grown = decode_frame(encode_reply(7, OK, (*fields, b"later", {"also": 1}))[LENGTH_BYTES:])
            assert type(message).decode(grown.payload) == message


def test_frames_may_grow_too():
    for text, frame in zip(GOLDEN["read"], frames_of("read"), strict=True):
        fields = msgpack.unpackb(bytes.fromhex(text)[LENGTH_BYTES:])
        assert decode_frame(msgpack.packb([*fields, "later"])) == frame
