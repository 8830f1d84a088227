"""The state that a Redis client builds up on its connection."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from zephyr.api.admission import Caller
from zephyr.api.batch import Batch
from zephyr.api.errors import RefusedError
from zephyr.api.queues import Stage
from zephyr.protocol.keys import Key, in_database
from zephyr.system.clock import monotonic_s

if TYPE_CHECKING:
    from zephyr.api.resp.server import RedisApi
    from zephyr.api.resp.transactions import Transaction, Watch


class Session:
    """What the handler of a command gets, besides the arguments."""

    __slots__ = (
        "api", "caller", "commands", "database", "has_quit", "id", "labels", "opened_s", "protocol", "transaction",
        "watch",
    )  # fmt: skip

    def __init__(self, api: RedisApi, caller: Caller, client_id: int) -> None:
        self.api = api
        self.commands = api.commands
        self.caller = caller
        self.id = client_id
        self.opened_s = monotonic_s()
        self.labels = dict.fromkeys(("name", "lib-name", "lib-ver"), "")
        """Fields of CLIENT INFO."""
        self.has_quit = False
        self.reset()

    def reset(self) -> None:
        """Return to the state of a new connection."""
        self.protocol = 2
        self.database = 0
        self.transaction: Transaction | None = None
        self.watch: Watch | None = None
        self.labels["name"] = ""
        self.caller.token = self.commands.access.anonymous

    @property
    def is_authenticated(self) -> bool:
        """Whether the client has shown a token that is still valid, or needs none."""
        return bool(self.caller.token.role)

    def key(self, name: bytes) -> Key:
        """Return the key with this name in the selected database."""
        return in_database(self.database, name)

    async def pass_heavy_gate(self, stage: Stage) -> None:
        """Wait for a turn among batches and scans. Raises `RefusedError`."""
        gate = self.caller.gate = self.commands.admission.heavy
        if not gate.is_open(stage, monotonic_s()):
            verdicts: asyncio.Queue[RefusedError | None] = asyncio.Queue(1)
            timeout_s = self.commands.admission.patience_s(stage, None)
            gate.wait(stage, self.caller.waiter(lambda: verdicts.put_nowait(None), verdicts.put_nowait, timeout_s))
            if refused := await verdicts.get():
                raise refused

    async def complete(self, batch: Batch) -> None:
        """Run a batch until each operation has its result. Raises `RefusedError` if none of it can begin."""
        ends: asyncio.Queue[Batch | Exception] = asyncio.Queue(1)
        end = self.commands.run_batch(self.caller, batch, ends.put_nowait) or await ends.get()
        if isinstance(end, Exception):
            raise end
