"""How an update tells its owner how much room the coordinator has for its replies.

Only the owner learns the size of the replies, as it runs the commands. If they do not fit, the update must change
nothing, so that the coordinator can reserve more memory and repeat it. `ForwardUpdate` and `UpdateOutcome` have no
fields for this, and nodes of earlier releases must understand it. So it travels within the block and its replies:

    the coordinator   `with_room`      appends the internal command `ROOM <bytes>`
    the owner         `check_room`     gives it a null reply, or fails the whole block with `ROOM <bytes needed>`
    the coordinator   `missing_room`   removes that reply, or reads the number

An owner of release 0.2 fails only the unknown command, so there the limit has no effect.
"""

from __future__ import annotations

from typing import Final

from zephyr.protocol.model import Outcome, UpdateRequest
from zephyr.redis.declaration import Words
from zephyr.redis.replies import Error, LimitError

ROOM: Final = b"room"
_NO_ROOM: Final = "ROOM"
"""The code of the error."""


def with_room(request: UpdateRequest, room_bytes: int) -> UpdateRequest:
    """Return a request that changes nothing if its replies exceed this size. Pass its outcome to `missing_room`."""
    block: list[Words] = [*request.commands, [ROOM, b"%d" % room_bytes]]
    return UpdateRequest(
        request.key, "commands", request.conditions, quorum=request.quorum, timeout_s=request.timeout_s,
        trace=request.trace, commands=block, seed=request.seed,
    )  # fmt: skip


def check_room(words: Words, replies_bytes: int) -> None:
    """Run the command `ROOM`. Raises `LimitError` if the replies before it are larger than it allows."""
    if replies_bytes > int(words[1]):
        raise LimitError(f"{_NO_ROOM} {replies_bytes}")


def missing_room(outcome: Outcome) -> int:
    """Return the size of replies that had no room. If it is 0, the outcome is now that of the original request."""
    replies = outcome.replies
    if type(replies) is list:
        replies.pop()
    elif type(replies) is Error:
        code, _, size = replies.text.partition(" ")
        if code == _NO_ROOM and size.isdecimal():
            return int(size)
    return 0
