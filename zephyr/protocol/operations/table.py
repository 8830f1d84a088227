"""The table `OPERATIONS`, which pairs the type of each request with that of its reply."""

from typing import Final, NamedTuple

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
from zephyr.protocol.operations.message import Call, Done, FixedMessage, Message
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
    KeyList,
    KeyState,
    ListKeys,
    ReadClock,
    Sampled,
    SampleKeys,
)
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
from zephyr.protocol.peer import Operation


class OperationSpec(NamedTuple):
    """One row of the table of operations."""

    request: type[Message]
    reply: type[Message]
    is_batched: bool = False
    """Whether it may be part of a `Batch`."""


OPERATIONS: Final[dict[int, OperationSpec]] = {
    Operation.READ: OperationSpec(ReadRecord, FoundRecord, is_batched=True),
    Operation.WRITE: OperationSpec(WriteRecord, Written, is_batched=True),
    Operation.BROADCASTS: OperationSpec(Broadcasts, Done),
    Operation.RING: OperationSpec(RingText, RingText),
    Operation.DIGEST: OperationSpec(ReadVersion, FoundRecord, is_batched=True),
    Operation.REPAIR: OperationSpec(RepairRecord, Repaired, is_batched=True),
    Operation.DROP: OperationSpec(DropRecord, Repaired, is_batched=True),
    Operation.KEEP: OperationSpec(KeepHint, Done),
    Operation.UPDATE: OperationSpec(ForwardUpdate, UpdateOutcome),
    Operation.MANY: OperationSpec(Batch, BatchAnswers),
    Operation.LIST: OperationSpec(ListKeys, KeyList),
    Operation.EXPLAIN: OperationSpec(Explain, KeyState),
    Operation.FETCH: OperationSpec(Fetch, FetchPage),
    Operation.COMPARE_TREE: OperationSpec(CompareTree, TreeDigests),
    Operation.RELAY: OperationSpec(Relay, Message),
    Operation.USED: OperationSpec(ReportUses, MissingKeys),
    Operation.RESTORE: OperationSpec(RestoreCopies, Done),
    Operation.CLOCK: OperationSpec(ReadClock, ClockReading),
    Operation.PAGE: OperationSpec(ReadPage, PageText),
    Operation.SCRIPT: OperationSpec(ShareScript, Done),
    Operation.UPDATES: OperationSpec(ForwardUpdates, UpdateOutcomes),
    Operation.RECALL: OperationSpec(Recall, Recalled),
    Operation.PULL_RANGES: OperationSpec(PullRanges, RangePage),
    Operation.CHECK_SAVED_KEYS: OperationSpec(CheckSavedKeys, KeyStatements),
    Operation.CONFIRM: OperationSpec(ConfirmValues, Confirmations),
    Operation.SLOT_MAP: OperationSpec(ReportSlotMap, Done),
    Operation.POSTS: OperationSpec(PassPublications, Receivers),
    Operation.STREAMS: OperationSpec(AskStreams, Streams),
    Operation.SUBSCRIBERS: OperationSpec(CountSubscribers, SubscriberCounts),
    Operation.PULL_BODY: OperationSpec(PullBody, BodyNews),
    Operation.PULL_SNAPSHOT: OperationSpec(PullSnapshot, SnapshotPage),
    Operation.READ_BODY: OperationSpec(ReadBody, BodyReplies, is_batched=True),
    Operation.FAREWELL: OperationSpec(Farewell, Done),
    Operation.WRITE_GUESS: OperationSpec(FastAcceptRecord, Written, is_batched=True),
    Operation.READINESS: OperationSpec(ReportReadiness, Done),
    Operation.INSPECT: OperationSpec(Inspect, Inspected),
    Operation.SAMPLE: OperationSpec(SampleKeys, Sampled),
    Operation.BUSY: OperationSpec(AskBusy, BusyReport),
    Operation.AWAIT_PARTS: OperationSpec(AwaitParts, QueuedParts),
    Operation.CHANGES: OperationSpec(AskChanges, Changes),
    Operation.LOSSES: OperationSpec(LossReports, LossReports),
    Operation.ACCEPT: OperationSpec(AcceptWithReceipts, Written, is_batched=True),
    Operation.FENCE: OperationSpec(Fence, FenceReply, is_batched=True),
    Operation.FORGOTTEN: OperationSpec(AskForgotten, ForgottenSlots),
    Operation.CHECK_KEYS: OperationSpec(CheckKeys, KeyStatements),
    Operation.ACCEPT_DIFFERENCE: OperationSpec(AcceptDifference, Written, is_batched=True),
    Operation.READ_KEYS: OperationSpec(ReadKeys, FoundKeys),
    Operation.READ_REPLIES: OperationSpec(ReadReplies, FoundReplies, is_batched=True),
}
OPERATION_OF: Final = {spec.request: int(operation) for operation, spec in OPERATIONS.items()}
BATCHED: Final = frozenset(int(operation) for operation, spec in OPERATIONS.items() if spec.is_batched)
assert not any(kind.__struct_defaults__ for kind in FixedMessage.__subclasses__()), "a message that grows is not fixed"
assert {*OPERATION_OF.values()} == {*Operation}, "each operation has one row, and a request type of its own"


FIXED: Final = frozenset([*FixedMessage.__subclasses__(), FoundReplies])
"""The messages whose fields are their encoding."""


def call_of(request: Message) -> Call:
    """Encode a request."""
    return OPERATION_OF[type(request)], request.encode()
