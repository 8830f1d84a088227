"""Shared frames: all calls to one peer from the same turn of the event loop go into one frame, to save work.

This module decides which calls share a frame, within limits. The coordinator decides what to call, and handles the
answers.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from math import inf
from typing import Any

from zephyr.protocol.events import CONTROL_CALL_ID_MIN, SendPeer
from zephyr.protocol.limits import BATCH_BYTES_MAX, BATCH_CALLS_MAX
from zephyr.protocol.model import Instant, NodeId, RingVersion
from zephyr.protocol.peer import Operation, Status
from zephyr.replication.replica import Answer, is_pair

GATHERED = frozenset(map(int, (Operation.WRITE, Operation.READ, Operation.DIGEST)))
"""Operations on one key. Their calls may share a frame."""
SHARED_DEADLINE_S = 0.1
"""Calls share a frame if their deadlines are within the same period of this length. The owner starts none of them after
the earliest deadline."""


class Frame:
    """The calls in one frame to one peer."""

    __slots__ = ("asked_s", "calls", "deadline_s", "node_id", "ring_version", "size_bytes")

    def __init__(self, node_id: NodeId, ring_version: RingVersion, asked_s: float) -> None:
        self.node_id = node_id
        self.ring_version = ring_version
        self.asked_s = asked_s
        self.calls: list[SendPeer] = []
        self.size_bytes = 0
        self.deadline_s = inf

    def add(self, call: SendPeer) -> bool:
        """Add a call to the frame. The first call always fits. Return False if there is no room."""
        size_bytes = self.size_bytes + sum(map(len, call.arguments))
        if self.calls and (len(self.calls) >= BATCH_CALLS_MAX or size_bytes > BATCH_BYTES_MAX):
            return False
        self.calls.append(call)
        self.size_bytes = size_bytes
        self.deadline_s = min(self.deadline_s, call.deadline_s)
        return True

    def answers(self, status: int, payload: tuple[Any, ...]) -> Iterator[tuple[SendPeer, Answer]]:
        """Iterate over the calls, each with its answer.

        If the peer did not understand the frame, each call gets a refusal.
        """
        refused: Answer = (Status.BAD_REQUEST if status == Status.OK else status), payload if status < 0 else ()
        is_whole = status == Status.OK and len(payload) == len(self.calls)
        answers: tuple[Any, ...] = payload if is_whole else (None,) * len(self.calls)
        for call, answer in zip(self.calls, answers, strict=True):
            yield call, answer if is_pair(answer) else refused


class Frames:
    """The frames in flight, by call id. A frame without an answer is removed after its deadline."""

    def __init__(self) -> None:
        self._under_way: dict[int, Frame] = {}

    def gather(self, calls: Iterable[SendPeer], next_id: Callable[[], int], now: Instant) -> list[SendPeer]:
        """Return the calls to send, with one frame in place of several calls to a peer.

        `next_id` returns a new call id.
        """
        alive = {call_id: frame for call_id, frame in self._under_way.items() if now.monotonic_s < frame.deadline_s}
        self._under_way = alive
        frames: list[Frame] = []
        open_frames: dict[tuple[NodeId, RingVersion, float], Frame] = {}
        control: list[SendPeer] = []
        for call in calls:
            if call.call_id >= CONTROL_CALL_ID_MIN:  # Its answer is not for the coordinator, which unpacks the frames.
                control.append(call)
                continue
            shared = call.node_id, call.ring_version, call.deadline_s // SHARED_DEADLINE_S
            frame = open_frames.get(shared)
            if frame is None or not frame.add(call):
                frame = open_frames[shared] = Frame(call.node_id, call.ring_version, now.monotonic_s)
                frames.append(frame)
                frame.add(call)
        return control + [frame.calls[0] if len(frame.calls) == 1 else self._send(frame, next_id()) for frame in frames]

    def alone(self, call: SendPeer, call_id: int, now: Instant) -> SendPeer:
        """Return a frame for a call whose answer had no room beside the others."""
        frame = Frame(call.node_id, call.ring_version, now.monotonic_s)
        frame.add(call)
        return self._send(frame, call_id)

    def _send(self, frame: Frame, call_id: int) -> SendPeer:
        self._under_way[call_id] = frame
        arguments = tuple([(int(call.operation), call.arguments) for call in frame.calls])
        return SendPeer(frame.node_id, call_id, Operation.MANY, arguments, frame.deadline_s, frame.ring_version)

    def take(self, call_id: int) -> Frame | None:
        """Remove and return the frame of a call. None if the call was not a shared frame."""
        return self._under_way.pop(call_id, None)
