"""Runs plans together: those of a transaction or of one of its parts, or that of one command that runs alone.

The commands of each key gather into one atomic block. A task that uses keys ends the blocks before it. Messages leave
last (`zephyr.api.resp.run.announcement`).
"""

from __future__ import annotations

from zephyr.api.queues import Stage
from zephyr.api.resp.run.announcement import Announcement
from zephyr.api.resp.run.many_keys import Blocks, Pending
from zephyr.api.resp.run.work import OnKeys, Task
from zephyr.api.resp.session import Session
from zephyr.api.resp.spec import Kind, Spec
from zephyr.redis.replies import Publishing


class Execution:
    """Call `add` for each plan, and then `finish`."""

    def __init__(self, session: Session, stage: Stage = Stage.NEW) -> None:
        self.blocks = Blocks(session, stage)
        self.announcement = Announcement(session.commands)
        self.steps = 0
        """The number of atomic steps so far."""
        self._pace = session.pace

    async def add(self, spec: Spec, planned: object, *, is_alone: bool = False) -> object:
        """Return the reply to a command, or what stands for it until `finish`. Raises its failure."""
        if type(planned) is OnKeys:
            self.announcement.is_expected |= planned.may_publish
            return await self.blocks.add(planned, is_alone=is_alone)
        reply = await self._run_task(spec, planned) if type(planned) is Task else planned
        self.announcement.is_expected |= type(reply) is Publishing
        return reply

    async def _run_task(self, spec: Spec, task: Task) -> object:
        if not task.uses_keys:
            return await task.start()
        await self.run_blocks()
        self.steps += 1
        reply = await task.start()
        if spec.may_write:
            self.announcement.fates.add("ran")
        return reply

    async def run_blocks(self) -> None:
        """Run the blocks that have gathered."""
        self.steps += len(self.blocks.shares)
        await self.blocks.run()

    async def finish(self, replies: list[object]) -> None:
        """Run what is left, and turn each result of `add` into a reply or a failure."""
        await self.run_blocks()
        announcement = self.announcement
        for place, reply in enumerate(replies):
            if type(reply) is Pending:
                if announcement.is_expected and reply.spec.may_write:
                    announcement.note_blocks(reply)
                replies[place] = await self._pace.run(reply.combine())
                if self._pace.is_over():
                    await self._pace.turn()
        if announcement.is_expected:
            await announcement.send(replies)


async def run_alone(session: Session, spec: Spec, planned: object) -> object:
    """Return the reply to one command. Its failure is returned or raised."""
    if type(planned) is OnKeys and planned.may_publish:
        session.owe_messages()
    execution = Execution(session)
    replies = [await execution.add(spec, planned, is_alone=True)]
    if spec.kind is Kind.KEYS and spec.may_write and execution.blocks.key_count > 1:
        session.api.splits[spec.name] += 1
    await execution.finish(replies)
    return replies.pop()
