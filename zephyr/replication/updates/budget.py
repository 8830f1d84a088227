"""The budget that all rounds of a node share. A round that finds it used up waits before it decides anything.

Admission counts the bytes of a command. It cannot see that a script runs for 100 ms, or that `EXPIRE` sends a megabyte
to each owner. Only the owner knows, when it has read the record.

    work     what the updates of one turn may compute. After it, the node *rests*, so that the loop can read
    bytes    the records that rounds have sent, and that no quorum has acknowledged yet
"""

from __future__ import annotations

from math import inf
from typing import Final

from zephyr.config import Settings
from zephyr.protocol.limits import memory_shares
from zephyr.updates.updater import ROUND_WORK_MAX

TURN_WORK_MAX: Final = ROUND_WORK_MAX
REST_S: Final = 0.001
SENT_SHARE: Final = 1 / 4
"""Share of a peer's queue for large records. Small ones may take as much again, so that they do not wait for those."""
SMALL_RECORD_BYTES: Final = 4096


class Budget:
    """The work and the bytes that rounds have used."""

    def __init__(self, settings: Settings) -> None:
        self.work = 0
        self.sent_bytes = 0
        self._sent_bytes_max = int(memory_shares(settings).peer_queue * SENT_SHARE)
        self._spent_s = -inf
        self._rested_s = inf
        """Monotonic second at which the rest ends. Infinite until it has begun."""

    @property
    def has_work(self) -> bool:
        """Whether the node need not rest."""
        return self.work <= TURN_WORK_MAX

    def has_room(self, record_bytes: int) -> bool:
        """Return whether a round may decide on a record of this size."""
        bytes_max = self._sent_bytes_max * (1 if record_bytes > SMALL_RECORD_BYTES else 2)
        # Even the largest record gets its turn beside a steady flow of small ones.
        return self.has_work and self.sent_bytes + min(record_bytes, bytes_max // 2) <= bytes_max

    def spend(self, work: int, now_s: float) -> None:
        """Count the work of a round, which began at that monotonic second."""
        self.work += work
        self._spent_s = now_s

    def deadline(self) -> float:
        """Return the monotonic second at which `end_turn` must be called."""
        if self.has_work:
            return inf
        return self._spent_s + REST_S if self._rested_s == inf else self._rested_s

    def end_turn(self, now_s: float) -> None:
        """Renew the work, unless the node must rest. Only a later clock reading shows when the work ended."""
        if self.has_work or now_s >= self._rested_s:
            self.work, self._rested_s = 0, inf
        elif self._rested_s == inf and now_s >= self._spent_s + REST_S:
            self._rested_s = now_s + REST_S
