"""A client with a near cache, and the part of its node's connection that orders replies and invalidations.

Like rueidis, it stores a value when the reply arrives, and an invalidation removes only what is stored by then.
Like Lettuce, it may ignore "drop everything", and obey only the names of keys.
"""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from zephyr.chaos.checks.near_caches import Copy
from zephyr.chaos.sim.judges.recorded import RecordedSimulation
from zephyr.chaos.sim.world.simulator import SimulatedNode
from zephyr.protocol.keys import key_name
from zephyr.protocol.model import Outcome, Request, TrackRequest
from zephyr.tracking.readers import TrackedRead

LOOK_S = 0.05


@dataclass(eq=False)
class _Command:
    tracked_read: TrackedRead
    key: bytes
    on_reply: Callable[[], None] | None = None
    """None until its reply is ready."""


class NearCache:
    """One connection, from CLIENT TRACKING ON to its end."""

    def __init__(
        self,
        simulation: RecordedSimulation,
        simulated: SimulatedNode,
        name: str,
        *,
        is_broadcast: bool,
        skips_own: bool,
        needs_names: bool,
    ) -> None:
        self.name = name
        self.simulated = simulated
        self.is_broadcast = is_broadcast
        self.is_open = self.is_closed = False
        self.copies: dict[bytes, list[Copy]] = {}
        self.told_s: dict[bytes | None, float] = {}
        """When each key was last invalidated, and under None, everything."""
        self._simulation = simulation
        self._needs_names = needs_names
        self._commands: deque[_Command] = deque()
        self._reader = simulated.node.tracker.open(partial(self._write_after, 0.0))
        self._reader.is_broadcast, self._reader.skips_own = is_broadcast, skips_own
        simulation.submit_then(simulated, TrackRequest(), self._on_tracking)
        self._look()

    def _on_tracking(self, outcome: Outcome) -> None:
        if outcome.failure is not None:
            self.close()
        elif not self.is_closed:
            self.is_open = True
            if self.is_broadcast:
                now_s = self._simulation.instant(self.simulated.host).monotonic_s
                self.simulated.node.tracker.broadcast.adds(self._reader, [b"key/", b"big/", b"lone/"], now_s)

    def _look(self) -> None:
        if self.simulated.stopped:
            self.close()
        elif not self.is_closed:
            self._simulation.at(self._simulation.now_s + LOOK_S, self._look)

    def close(self) -> None:
        """End the connection, and drop all copies."""
        if not self.is_closed:
            self.is_open, self.is_closed = False, True
            self._drop(None)
            self.simulated.node.tracker.close(self._reader)

    def can_send(self, key: bytes) -> bool:
        """Return whether a command would start at once. Those on one key wait for each other."""
        is_running = self.is_open and not self.simulated.stopped and self._simulation.is_running(self.simulated.host)
        return is_running and all(command.key != key for command in self._commands)

    def send(self, request: Request, take: Callable[[Outcome], Callable[[], None]], reply_after_s: float) -> None:
        """Start a command. `take` gets its outcome at the node, and returns what the client does with the reply."""
        command = _Command(self._reader.tracked_read(is_cached=True), key_name(request.key))
        request.tracked_read = command.tracked_read
        self._commands.append(command)

        def on_outcome(outcome: Outcome) -> None:
            self._simulation.at(self._simulation.now_s + reply_after_s, partial(finish, take(outcome)))

        def finish(on_reply: Callable[[], None]) -> None:
            command.on_reply = on_reply
            self._write()

        self._simulation.submit_then(self.simulated, request, on_outcome)

    def store(self, copy: Copy) -> None:
        """Keep a copy."""
        self.copies.setdefault(copy.key, []).append(copy)
        self._simulation.record(self.name, f"keeps {copy.key!r} {copy.version.hex()} of {copy.invoked_s:.6f}")

    def forget(self, key: bytes) -> None:
        """Drop the copies of a key."""
        for copy in self.copies.pop(key, []):
            copy.dropped_s = self._simulation.now_s

    def _write_after(self, wait_s: float) -> None:
        self._simulation.at(self._simulation.now_s + wait_s, self._write)

    def _write(self) -> None:
        """Do what `RedisConnection._reply` does."""
        commands, reader = self._commands, self._reader
        if self.is_closed or self.simulated.stopped:
            return
        if not self._simulation.is_running(self.simulated.host):
            self._write_after(LOOK_S)
            return
        while commands and (on_reply := commands[0].on_reply) is not None:
            commands.popleft()
            on_reply()
        reader.replied(commands[0].tracked_read if commands else None)
        while reader.has_due():
            if (names := reader.take()) is not None or not self._needs_names:
                self._drop(names)

    def _drop(self, names: list[bytes] | None) -> None:
        self._simulation.record(self.name, f"drops {names or 'everything'}")
        for name in [None] if names is None else names:
            self.told_s[name] = self._simulation.now_s
        for key in names or [*self.copies]:
            self.forget(key)
