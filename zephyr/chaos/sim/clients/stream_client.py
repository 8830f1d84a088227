"""A client that keeps copies by a change stream (docs/http-reference.md), and the node's writer of such streams.

The client has no limit of one second. Each copy records the latest watermark that it survives, so the check is exact.
"""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from math import inf

from zephyr.api.http.changes import GATHER_S
from zephyr.chaos.checks.near_caches import Copy
from zephyr.chaos.sim.judges.recorded import RecordedSimulation
from zephyr.chaos.sim.world.simulator import SimulatedNode
from zephyr.protocol.change_streams import StreamEvent, stream_scope
from zephyr.protocol.model import Outcome, ReadRequest, TrackRequest, Version
from zephyr.store.record import VERSION_MAX

LOOK_S = 0.05


class StreamRounds:
    """Does for one process what `zephyr.api.http.changes.StreamWriter` does."""

    def __init__(self, simulation: RecordedSimulation, simulated: SimulatedNode) -> None:
        self.simulation = simulation
        self.simulated = simulated
        self.starting: list[StreamClient] = []
        self._running: list[StreamClient] = []
        self._is_woken = False

    def wake(self) -> None:
        """Ask for a round."""
        if not self._is_woken:
            self._is_woken = True
            self.simulation.at(self.simulation.now_s + GATHER_S, self._write)

    def _write(self) -> None:
        simulation, host = self.simulation, self.simulated.host
        if self.simulated.stopped:
            return
        if not simulation.is_running(host):
            simulation.at(simulation.now_s + LOOK_S, self._write)
            return
        events = {event.scope: event for event in self.simulated.node.tracker.take_events(simulation.instant(host))}
        simulation.collect_output(self.simulated)
        self._is_woken = False
        for client in self._running:
            if client.scope in events:
                client.send(events[client.scope])
        for client in self.starting:
            client.send(StreamEvent(client.scope, {}, -inf, resets=True))
        self._running = [client for client in self._running + self.starting if not client.is_closed]
        self.starting = []


@dataclass(eq=False)
class _Read:
    key: bytes
    named: Version = b""
    """The highest version that an event has named since the read began."""


class StreamClient:
    """One stream, from its request to its end. Its reads go to any node."""

    def __init__(self, rounds: StreamRounds, name: str, prefixes: list[bytes], delay_s: Callable[[], float]) -> None:
        """`delay_s` returns the time that the next event takes. No event overtakes another."""
        self.name = name
        self.simulated = rounds.simulated
        self.is_open = False
        self.copies: dict[bytes, list[Copy]] = {}
        self.watermark_s = -inf
        self._simulation = rounds.simulation
        self._rounds = rounds
        self._delay_s = delay_s
        self._arrives_s = 0.0
        self._reads: list[_Read] = []
        self.scope = stream_scope(0, prefixes)
        self.is_closed = not self.simulated.node.tracker.try_open_stream(
            self.scope, rounds.wake, self._simulation.now_s
        )
        if not self.is_closed:
            self._simulation.submit_then(self.simulated, TrackRequest(), self._on_warm)
            self._look()

    def _on_warm(self, outcome: Outcome) -> None:
        if outcome.failure is not None:
            self.close()
        elif not self.is_closed:
            self._rounds.starting.append(self)
            self._rounds.wake()

    def _look(self) -> None:
        if self.simulated.stopped:
            self.close()
        elif not self.is_closed:
            self._simulation.at(self._simulation.now_s + LOOK_S, self._look)

    def close(self) -> None:
        """End the stream, and drop all copies."""
        if not self.is_closed:
            self.is_open, self.is_closed = False, True
            self._reset()
            self.simulated.node.tracker.close_stream(self.scope)

    def can_send(self, _key: bytes) -> bool:
        """Return whether a read through the stream's own node would start at once."""
        return self.is_open and not self.simulated.stopped and self._simulation.is_running(self.simulated.host)

    def read(
        self,
        simulated: SimulatedNode,
        request: ReadRequest,
        copy_of: Callable[[Outcome], Copy | None],
        kept: list[Copy],
    ) -> None:
        """Read through a node, and add the result to `kept` unless an event has outdated it meanwhile."""
        assert isinstance(request.key, bytes)
        read = _Read(request.key)
        self._reads.append(read)

        def take(outcome: Outcome) -> None:
            self._reads.remove(read)
            if (copy := copy_of(outcome)) is not None and copy.version >= read.named:
                copy.watermark_s = self.watermark_s
                kept.append(copy)
                self.copies.setdefault(copy.key, []).append(copy)
                self._simulation.record(self.name, f"keeps {copy.key!r} {copy.version.hex()} of {copy.invoked_s:.6f}")

        self._simulation.submit_then(simulated, request, take)

    def send(self, event: StreamEvent) -> None:
        """Put an event on its way from the node."""
        self._arrives_s = max(self._arrives_s + 1e-6, self._simulation.now_s + self._delay_s())
        self._simulation.at(self._arrives_s, partial(self._receive, event))

    def _receive(self, event: StreamEvent) -> None:
        if self.is_closed:
            return
        self.is_open = True
        news = "a reset" if event.resets else {key: version.hex() for key, version in event.changes.items()}
        self._simulation.record(self.name, f"hears {news}, with the watermark {event.watermark_s:.6f}")
        if event.resets:
            self._reset()
        for key, version in event.changes.items():
            self._drop(key, version)
        self.watermark_s = event.watermark_s
        for copies in self.copies.values():
            for copy in copies:
                copy.watermark_s = event.watermark_s

    def _reset(self) -> None:
        for key in [*self.copies, *[read.key for read in self._reads]]:
            self._drop(key, VERSION_MAX)

    def _drop(self, key: bytes, version: Version) -> None:
        """Drop what is older than a version. A miss has no version, and so is older than any."""
        for read in self._reads:
            if read.key == key:
                read.named = max(read.named, version)
        for copy in self.copies.pop(key, []):
            if copy.version < version:
                copy.dropped_s = self._simulation.now_s
            else:
                self.copies.setdefault(key, []).append(copy)
