"""Reports unexpected exceptions in the code that serves clients (docs/decisions/core.md#unexpected-exceptions)."""

from __future__ import annotations

import asyncio
import re
from traceback import walk_tb
from typing import Final

import structlog

_CORE: Final = re.compile(r"(?:^|/)zephyr/(?:node|membership|replication|pubsub|gossip|etcd)/\w+(?:/\w+)?\.py$")
"""The files of the state machines. Other pure code only computes, or changes a draft."""

log: structlog.stdlib.BoundLogger = structlog.get_logger("zephyr")


def report_fault(error: Exception, **fields: object) -> None:
    """Log an exception that ends a request or a connection.

    One that has passed through the core makes the process exit.
    """
    if any(_CORE.search(frame.f_code.co_filename) for frame, _ in walk_tb(error.__traceback__)):
        context = {"message": "the core's state may be inconsistent", "exception": error, "handle": None}
        asyncio.get_running_loop().call_exception_handler(context)
    log.error("request-failed", exc_info=error, **fields)
