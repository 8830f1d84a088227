"""Schedules the operations of a batch: in order for each key, and concurrently across keys.

Operations run in *waves*. A wave has at most one operation for each key, so those on the same key run in the order of
the batch, and those on different keys at the same time. The module is pure: `zephyr.api.commands` runs the waves.
"""

import sys
from math import inf
from typing import Final, TypeAlias

from zephyr.api import errors
from zephyr.api.errors import RefusedError
from zephyr.api.keyed_queue import KeyedQueue
from zephyr.api.limits import TIMEOUT_S_MAX, request_bytes
from zephyr.protocol.keys import Key
from zephyr.protocol.limits import CLIENT_BATCH_VALUES_BYTES_MAX, READ_KEYS_MAX
from zephyr.protocol.model import Failure, Outcome, ReadRequest, Request
from zephyr.store.compression import DamagedValueError
from zephyr.store.entry import pack_entry, unpack_entry
from zephyr.store.record import record_expanded_bytes, record_is_compressed, record_value_bytes, record_version

AT_ONCE_MAX: Final = READ_KEYS_MAX
"""Limit of operations in a wave, which share one frame to each peer. They take about 2 ms of the event loop."""
TOGETHER_MIN: Final = 8
"""So many plain reads of a wave become one request. Fewer are cheaper in the frames that all clients share."""
VALUES_BYTES_MAX: Final = CLIENT_BATCH_VALUES_BYTES_MAX
TOO_LARGE: Final = RefusedError(
    errors.ANSWER_TOO_LARGE, f"the values of one response exceed {VALUES_BYTES_MAX} bytes; read this key by itself"
)
"""The result of each read from the one that takes the values of a batch beyond `VALUES_BYTES_MAX`."""
TOO_LATE: Final = RefusedError(errors.FAILURES[Failure.UNAVAILABLE], "the batch's deadline has passed")

Result: TypeAlias = Outcome | RefusedError


class ClientBatch:
    """Splits one client's batch into waves, and collects the results within a size limit."""

    def __init__(self, client_timeout_s: float | None, default_timeout_s: float) -> None:
        self.timeout_s = client_timeout_s or default_timeout_s
        """The client's deadline for the whole batch, or else the cluster's for each operation."""
        self.requests: list[Request] = []
        self.results: list[Result] = []
        """The result of each request, once the batch is complete."""
        self.running = 0
        """Number of operations of the current wave without a result."""
        self.dropped_bytes = 0
        """The size of the values that were read, and have not fitted."""
        self._client_timeout_s = client_timeout_s
        self._order: KeyedQueue[int] = KeyedQueue()
        """The indexes of the operations that have no result yet."""
        self._wave: list[int] = []
        self._value_sizes: dict[int, int] = {}
        """Index -> size, for the values that are kept."""
        self._values_bytes = 0
        self._too_large_from = sys.maxsize
        """The index of the first read whose value does not fit."""

    def add(self, request: Request) -> None:
        """Append an operation."""
        self._order.add(request.key, len(self.requests))
        self.requests.append(request)
        self.results.append(TOO_LATE)

    @property
    def is_complete(self) -> bool:
        """Whether every operation has its result."""
        return not self._order.lines

    def has_unserved(self) -> bool:
        """Return whether an operation did not reach enough owners."""
        unserved = (Failure.UNAVAILABLE, Failure.UNKNOWN)
        return any(type(result) is Outcome and result.failure in unserved for result in self.results)

    def largest_key(self) -> Key | None:
        """Return the key with the largest value that was read or written."""
        sizes = [
            self._value_sizes.get(place, 0) if isinstance(request, ReadRequest) else request_bytes(request)
            for place, request in enumerate(self.requests)
        ]
        return self.requests[sizes.index(max(sizes))].key if sizes else None

    def left_s(self, elapsed_s: float) -> float:
        """Return the time that the whole batch has left."""
        return (self._client_timeout_s or TIMEOUT_S_MAX) - elapsed_s

    def due(
        self, elapsed_s: float, room_bytes: float = inf, read_bytes: int = 0, keys_max: int = AT_ONCE_MAX
    ) -> list[Request]:
        """Return the next wave, `elapsed_s` after the batch began. `take` needs all its results before the next call.

        The wave ends once its values fill `room_bytes`. Each read counts as `read_bytes`.
        """
        assert not self.running
        left_s = self.left_s(elapsed_s)
        if left_s <= 0:
            self.refuse_rest(TOO_LATE)
        timeout_s = None if self._client_timeout_s is None and left_s >= self.timeout_s else left_s
        self._wave = []
        while self._order.ready and len(self._wave) < keys_max:
            place = self._order.ready.pop(0)
            request = self.requests[place]
            if type(request) is ReadRequest and place > self._too_large_from:
                self.results[place] = TOO_LARGE
                self._order.release(request.key)
                continue
            request.timeout_s = timeout_s
            self._wave.append(place)
            room_bytes -= read_bytes if isinstance(request, ReadRequest) else request_bytes(request)
            if room_bytes <= 0:
                break
        self.running = len(self._wave)
        return [self.requests[place] for place in self._wave]

    def take(self, index: int, result: Result) -> None:
        """Store the result of the operation with this index in the current wave."""
        place = self._wave[index]
        self.running -= 1
        if not self.running:
            for ended in reversed(self._wave):
                self._order.release(self.requests[ended].key)
        self.keep(place, result)

    def keep(self, place: int, result: Result) -> None:
        """Put a result into `results`, within the limit of their values."""
        self.results[place] = result
        if type(result) is Outcome and result.record is not None and type(self.requests[place]) is ReadRequest:
            if place > self._too_large_from:
                self.results[place] = TOO_LARGE
                self.dropped_bytes += record_expanded_bytes(result.record)
                return
            size_bytes = self._value_sizes[place] = record_value_bytes(result.record)
            if record_is_compressed(result.record):
                result.record = _expanded(result.record)
            self._values_bytes += size_bytes
            while self._values_bytes > VALUES_BYTES_MAX:  # Values arrive in any order, and the first ones stay.
                self._too_large_from = last = max(self._value_sizes)
                self.dropped_bytes += self._value_sizes[last]
                self._values_bytes -= self._value_sizes.pop(last)
                self.results[last] = TOO_LARGE

    def refuse_rest(self, refused: RefusedError) -> None:
        """End all operations that have not started."""
        for place in self._order.clear():
            self.keep(place, refused)


def _expanded(record: bytes) -> bytes:
    """Decompress a value as it arrives, because the whole response is encoded in one turn.

    A damaged value is left for the encoder to report.
    """
    entry = unpack_entry(record)
    assert entry is not None
    try:
        return pack_entry(entry.expanded(), record_version(record))
    except DamagedValueError:
        return record
