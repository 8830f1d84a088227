"""A call: one request of the mixed workload and its answer, in terms that HTTP and Redis share.

A call has *steps*, which run on one key as one atomic change. `key_model` defines them. It holds no version: a
condition on an ETag or a WATCH names the earlier call that gave the tag.
"""

from typing import Literal, NamedTuple, TypeAlias

from zephyr.protocol.model import NodeId

Step: TypeAlias = tuple[str, ...]
"""A name and its arguments."""
StepReply: TypeAlias = str | int | None
CallOutcome: TypeAlias = Literal["ok", "unmet", "fail", "info"]

CALL_OUTCOMES = ("ok", "unmet", "fail", "info")
CONDITIONS = ("", "if-absent", "if-present", "if-same", "if-changed")
READS = frozenset([
    "get", "exists", "ttl", "hget", "hgetall", "hlen", "smembers", "scard", "zrange", "zrank", "zcard", "lrange",
    "watch", "holds", "outlives",
])  # fmt: skip
MOVES = frozenset(["rename", "renamenx", "copy", "copyover"])
"""Their argument is a second key. A history has only their claims (`zephyr.chaos.sim.clients.move_client`)."""
SHOWN_CHARACTERS_MAX = 200
"""Limit of an argument in the text of a call."""
PLAIN_WRITES = frozenset(["set", "delete"])


def key_text(database: int, name: str) -> str:
    """Return how a call names a key or a prefix."""
    return f"{database}:{name}" if database else name


def split_key(key: str) -> tuple[int, str]:
    """Return the database and the name in a `key_text`."""
    database, colon, name = key.partition(":")
    return (int(database), name) if colon and database.isdecimal() else (0, key)


class Call(NamedTuple):
    """One request and its answer."""

    number: int
    """Unique in a history, from 1 on."""
    protocol: str
    """`http` or `redis`."""
    coordinator: NodeId
    key: str
    """A `key_text`. For a flush, the prefix."""
    steps: tuple[Step, ...]
    condition: str = ""
    tag: int = 0
    """For `if-same` and `if-changed`: the number of the call that gave the tag."""
    invoked_s: float = 0.0
    completed_s: float = 0.0
    """Time of the answer, or at which the client gave up."""
    outcome: CallOutcome = "ok"
    """`unmet`: the condition did not hold. `fail`: refused, and not applied. `info`: unknown."""
    replies: tuple[StepReply, ...] = ()
    """One for each step, if the outcome is `ok`."""
    detail: str = ""
    """The text of an error."""

    @property
    def is_read(self) -> bool:
        """Whether the call is a plain read."""
        return not self.condition and all(step[0] in READS for step in self.steps)

    @property
    def is_plain_write(self) -> bool:
        """Whether the call replaces or deletes the value without looking at it."""
        return not self.condition and len(self.steps) == 1 and self.steps[0][0] in PLAIN_WRITES

    @property
    def is_flush(self) -> bool:
        """Whether the call removes all keys with its prefix."""
        return self.steps[0][0] == "flush"

    def touches(self, key: str) -> bool:
        """Return whether the call is about a key. Only FLUSHALL reaches beyond its database."""
        if not self.is_flush:
            return key == self.key or (self.steps[0][0] in MOVES and key == self.steps[0][1])
        is_reached = self.protocol == "redis" or not split_key(key)[0]
        return is_reached and key.startswith(self.key)

    def text(self) -> str:
        """Return the call as one line of text."""
        asked = "; ".join(" ".join(word[:SHOWN_CHARACTERS_MAX] for word in step) for step in self.steps)
        if self.condition:
            asked = f"{self.condition}{f' as #{self.tag}' if self.tag else ''}: {asked}"
        answer = {
            "ok": "; ".join("nil" if reply is None else str(reply) for reply in self.replies),
            "unmet": "condition not met",
            "fail": f"not applied ({self.detail})",
            "info": f"unknown ({self.detail})",
        }[self.outcome]
        key = f"{self.key}*" if self.is_flush else self.key
        return (
            f"{self.invoked_s:.4f}-{self.completed_s:.4f} #{self.number} {self.protocol} at {self.coordinator}, "
            f"{key}: {asked} -> {answer}"
        )
