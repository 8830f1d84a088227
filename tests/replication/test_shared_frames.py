"""Calls to one peer that share a frame: each call has its own answer, whatever the peer sends."""

import pytest

from tests.support.replication.replicas import RING_ONE, acknowledged, at, build, sends
from zephyr.chaos.values import incompressible
from zephyr.config import KEY_BYTES_MAX
from zephyr.protocol.events import CompleteRequest, SendPeer
from zephyr.protocol.frames import encode_reply, encode_request
from zephyr.protocol.limits import frame_bytes_max
from zephyr.protocol.model import Failure, Outcome, ReadRequest, WriteRequest
from zephyr.protocol.operations.queries import ListKeys
from zephyr.protocol.peer import Operation, Status
from zephyr.replication.coordinator import Coordinator
from zephyr.replication.queries.scan_part import serve_list


def completions(coordinator: Coordinator, frame: SendPeer, answers: tuple[object, ...]) -> dict[int, Outcome]:
    """Answer a frame; return the outcomes of the requests that end with it."""
    effects = coordinator.replied(frame.call_id, Status.OK, answers, at(1.1))
    return {effect.request_id: effect.outcome for effect in effects if isinstance(effect, CompleteRequest)}


def test_calls_to_one_peer_share_a_frame_only_while_their_deadlines_are_near():
    coordinator = build("n1", "n2", "n3")
    requests = [WriteRequest(b"key-%d" % number, b"value", timeout_s=timeout_s) for number, timeout_s in
                enumerate((2.01, 2.05, 2.3))]  # fmt: skip
    _, effects = coordinator.begin_all(requests, at(1))
    calls = [call for call in effects if call.node_id == "n2"]
    assert [(call.operation, round(call.deadline_s, 2)) for call in calls] == [
        (Operation.MANY, round(at(1).monotonic_s + 2.01, 2)), (Operation.WRITE, round(at(1).monotonic_s + 2.3, 2)),
    ]  # fmt: skip


def test_the_calls_of_a_batch_to_one_peer_share_a_frame_and_each_has_its_answer():
    coordinator = build("n1", "n2", "n3")
    requests = [WriteRequest(b"key-%d" % number, b"value", quorum="all") for number in range(3)]
    begun, effects = coordinator.begin_all(requests, at(1))
    frames = {call.node_id: call for call in effects}
    assert {call.operation for call in frames.values()} == {Operation.MANY}
    assert [operation for operation, _ in frames["n2"].arguments] == [Operation.WRITE] * 3
    assert completions(coordinator, frames["n3"], ((0, acknowledged()),) * 3) == {}
    answers = ((0, acknowledged()), (0, acknowledged()[:3]), (int(Status.TOO_LARGE), ()))
    ended = completions(coordinator, frames["n2"], answers)
    assert [ended[request_id].failure for request_id in begun] == [None, Failure.UNKNOWN, Failure.UNKNOWN]
    coordinator.check_invariants()


def test_a_frame_is_one_answer_where_latencies_are_counted():
    coordinator = build("n1", "n2", "n3")
    requests = [WriteRequest(b"key-%d" % number, b"value") for number in range(3)]
    _, effects = coordinator.begin_all(requests, at(1))
    for frame in effects:
        completions(coordinator, frame, ((0, acknowledged()),) * 3)
    assert {node_id: len(peer.samples) for node_id, peer in coordinator.latencies._all().items()} == {"n2": 1, "n3": 1}


def test_a_read_whose_answer_had_no_room_in_its_frame_gets_a_frame_of_its_own():
    coordinator = build("n2", "n3", "n4")
    _, effects = coordinator.begin_all([ReadRequest(b"key-%d" % number) for number in range(4)], at(1))
    shared = next(frame for frame in effects if frame.operation == Operation.MANY)
    answers = ((int(Status.ALONE), ()),) * len(shared.arguments)
    repeated = sends(coordinator.replied(shared.call_id, Status.OK, answers, at(1.1)))
    assert [(call.operation, call.arguments) for call in repeated] == [*shared.arguments]


@pytest.mark.parametrize("answers", [(), ((0, ()),) * 2, (0, ()), (b"", (), "")])
def test_a_frame_whose_answer_has_another_form_answers_none_of_its_calls(answers):
    coordinator = build("n1", "n2", "n3")
    requests = [WriteRequest(b"key-%d" % number, b"value", quorum="all") for number in range(3)]
    begun, effects = coordinator.begin_all(requests, at(1))
    ended = completions(coordinator, effects[0], answers)
    assert {ended[request_id].failure for request_id in begun} == {Failure.UNKNOWN}


@pytest.mark.parametrize("status", [-1, -2, -(1 << 63), 99])
def test_a_status_that_no_peer_should_send_costs_the_calls_that_have_it(status):
    coordinator = build("n1", "n2", "n3")
    begun, effects = coordinator.begin_all([WriteRequest(b"a", b"1", quorum="all"), ReadRequest(b"b")], at(1))
    frame = next(call for call in effects if call.operation == Operation.MANY)
    ended = completions(coordinator, frame, ((status, ()), (status, ())))
    assert ended[begun[0]].failure is Failure.UNKNOWN, "the other owner may have taken it"
    assert f"status {status}" in ended[begun[0]].detail


@pytest.mark.parametrize(
    "call", [(), (1,), (1, b"key"), (1, ("text",)), (11, ((1, (b"key",)),)), ("1", (b"key",)), (True, (b"key",)), b"ab"]
)
def test_a_call_of_another_form_within_a_frame_costs_that_call(call):
    coordinator = build("n1")
    status, answers = coordinator.serve(Operation.MANY, (call, (1, (b"key",))), coordinator.replica.version, at(1))
    assert status == Status.OK
    assert [answer for answer, _ in answers] == [Status.BAD_REQUEST, Status.OK]


SMALLEST = frame_bytes_max(value_max=1)
LONG_KEYS = [b"%d" % number + b"k" * (KEY_BYTES_MAX - 4) for number in range(1000, 2000)]


@pytest.fixture
def filled():
    coordinator = build("n1")
    coordinator.begin_all([WriteRequest(key, incompressible(2000)) for key in LONG_KEYS], at(1))
    return coordinator


def test_a_batch_of_writes_fits_into_frames_that_a_peer_reads():
    _, sent = build("n2").begin_all([WriteRequest(b"k", incompressible(2048))] * 600, at(1))
    assert sum(len(call.arguments) for call in sent) == 600
    for call in sent:
        assert len(encode_request(1, call.operation, RING_ONE, 1, call.arguments)) <= SMALLEST


def test_the_answer_to_a_batch_of_reads_fits_into_a_frame_that_a_peer_reads(filled):
    calls = tuple((int(Operation.READ), (key,)) for key in LONG_KEYS[:512])
    status, payload = filled.serve(Operation.MANY, calls, RING_ONE, at(1))
    assert {answer[0] for answer in payload} == {Status.OK, Status.ALONE}
    assert len(encode_reply(1, status, payload)) <= SMALLEST


def test_a_page_of_the_longest_keys_fits_into_a_frame_that_a_peer_reads(filled):
    page = serve_list(filled.context, ListKeys(0, b"", 2048, b"", 1000), RING_ONE, at(1))
    assert len(page.entries) * KEY_BYTES_MAX >= 256 << 10
    assert len(encode_reply(1, Status.OK, page.encode())) <= SMALLEST
