"""Turns for the work that has not ended with its first slice (`zephyr.store.slices`).

One slice runs, and then the node rests, so that its loop can read. The oldest tasks take turns. The others wait, and
give up what they have done, because each holds memory that nothing else counts.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from zephyr.protocol.model import Instant
from zephyr.replication.jobs import Context
from zephyr.replication.updates.budget import TURN_WORK_MAX, Budget
from zephyr.store.slices import Sliced, Work

UNDER_WAY_MAX: Final = 4
"""Limit of the tasks that keep their progress."""


class Task:
    """Work that needs further slices."""

    def is_wanted(self, now: Instant) -> bool:
        """Hear that a slice of some task is about to run. Return whether this one must go on."""
        raise NotImplementedError

    def advance(self, now: Instant) -> bool:
        """Run the next slice. Return whether the task has ended."""
        raise NotImplementedError

    def forget(self) -> None:
        """Drop the progress, so that the next slice is the first again."""
        raise NotImplementedError


class WorkTask(Task):
    """The task of one generator."""

    def __init__(
        self, begin: Callable[[], Work[Any]], on_turn: Callable[[Instant], bool], done: Callable[[Any, Instant], None]
    ) -> None:
        """`on_turn` returns whether the work is still wanted, and `done` takes its result."""
        self._begin = begin
        self._on_turn = on_turn
        self._done = done
        self._sliced: Sliced[Any] | None = None

    def is_wanted(self, now: Instant) -> bool:  # noqa: D102
        return self._on_turn(now)

    def advance(self, now: Instant) -> bool:  # noqa: D102
        sliced = self._sliced = self._sliced or Sliced(self._begin())
        if not sliced.advance():
            return False
        self._done(sliced.result(), now)
        return True

    def forget(self) -> None:  # noqa: D102
        self._sliced = None


class Slicer:
    """The tasks of one node."""

    def __init__(self, context: Context) -> None:
        self.tasks: list[Task] = []
        self.slice_count = 0
        self._requests = context.requests
        self._rests = Budget(context.settings)

    def add(self, task: Task, now: Instant) -> None:
        """Let a task continue after a rest."""
        if len(self.tasks) >= UNDER_WAY_MAX:
            task.forget()
        self.tasks.append(task)
        if self._rests.has_work:
            self._rest(now)

    def deadline(self) -> float:
        """Return the monotonic second at which `poll` has work."""
        return self._rests.deadline()

    def poll(self, now: Instant) -> None:
        """Run one slice, unless the node rests."""
        self._rests.end_turn(now.monotonic_s)
        if self.tasks and self._rests.has_work:
            self._rest(now)
            self._run(now)

    def _rest(self, now: Instant) -> None:
        self._rests.spend(TURN_WORK_MAX + 1, now.monotonic_s)
        self._requests.wake_by(self._rests.deadline())

    def _run(self, now: Instant) -> None:
        tasks, self.tasks = self.tasks, []
        wanted = [task for task in tasks if task.is_wanted(now)]
        self.tasks = wanted + self.tasks
        if wanted:
            self.slice_count += 1
            task = wanted[self.slice_count % min(len(wanted), UNDER_WAY_MAX)]
            if task.advance(now):
                self.tasks.remove(task)
