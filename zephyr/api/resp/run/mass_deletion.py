"""A DEL or UNLINK of more than `PART_KEYS_MAX` keys. Spring and Flask-Caching clear a cache with KEYS and one DEL.

Its keys are deleted by plain writes, as in an HTTP batch, which cost a quarter of the updates of a shorter DEL. In
return, two clients that delete a key at the same moment may both count it.
"""

from __future__ import annotations

from zephyr.api import errors
from zephyr.api.batch import Batch
from zephyr.api.errors import RefusedError
from zephyr.api.limits import checked_key
from zephyr.api.queues import Stage
from zephyr.api.resp.failures import UNKNOWN_STATUS, refusal_of, status_of
from zephyr.api.resp.session import Session
from zephyr.api.resp.wire.packed_keys import PackedKeys
from zephyr.protocol.model import Failure, WriteRequest


async def run(session: Session, keys: PackedKeys) -> int:
    """Delete the keys, and return how many existed. An invalid key stops it before the first."""
    for name in keys.extremes:
        checked_key(name)
    session.api.splits[keys.name.lower().decode()] += 1
    progress, stage = Progress(), Stage.NEW
    for names in keys.parts():
        deleted = progress.deleted
        try:
            await session.pass_heavy_gate(stage)
            progress.add(await delete(session, names))
        except RefusedError as refused:
            progress.fail(refused.with_traceback(None))
        if progress.deleted == deleted:  # Each further part would wait for its deadlines too.
            break
        stage = Stage.RUNNING
    failure = progress.failure
    if failure is None:
        return progress.existed
    if not progress.deleted:
        raise failure
    detail = f"{keys.count - progress.deleted} of {keys.count} keys failed: {failure}"
    raise RefusedError(errors.FAILURES[Failure.UNKNOWN], detail)


async def delete(session: Session, names: list[bytes]) -> Batch:
    """Delete a part of the keys. Raises `RefusedError` if none of it can begin."""
    batch = Batch(None, session.commands.settings.request_timeout)
    for name in names:
        batch.add(WriteRequest(session.key(name), None))
    await session.complete(batch)
    return batch


class Progress:
    """What the parts of a deletion have come to."""

    def __init__(self) -> None:
        self.deleted = 0
        self.existed = 0
        self.failure: RefusedError | None = None
        """The first failure, unless a later one leaves its outcome unknown."""

    def add(self, batch: Batch) -> None:
        """Count the results of a part."""
        for result in batch.results:
            if isinstance(result, RefusedError):
                self.fail(result)
            elif result.failure is not None:
                self.fail(refusal_of(result))
            else:
                self.deleted += 1
                self.existed += result.existed

    def fail(self, failure: RefusedError) -> None:
        """Note a failure."""
        if self.failure is None or status_of(failure) == UNKNOWN_STATUS:
            self.failure = failure
