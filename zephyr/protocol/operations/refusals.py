"""Decodes the answer to a call into its reply, or into the reason why there is none."""

from typing import Final, NamedTuple, TypeVar

from msgspec import ValidationError

from zephyr.protocol.events import PeerAnswered
from zephyr.protocol.model import UNSENT, NodeId
from zephyr.protocol.operations.message import OK, Fields, Message
from zephyr.protocol.peer import Status, status_name

T = TypeVar("T")
M = TypeVar("M", bound=Message)


class Refusal(NamedTuple):
    """The result of a call that did not succeed."""

    status: int
    """A `Status`, `UNSENT` or `UNANSWERED`. `OK` stands for a malformed reply."""
    payload: Fields = ()

    def detail(self, kind: type[T]) -> T | None:
        """Return the value that comes with the status (see `Status`), if it has this type."""
        return self.payload[0] if self.payload and type(self.payload[0]) is kind else None

    def describe(self, node_id: NodeId) -> str:
        """Return a description for logs and error messages."""
        if self.status <= UNSENT:
            return f"{node_id}: {self.detail(str) or 'no answer'}"
        return f"{node_id} answered {'with a malformed reply' if self.status == OK else status_name(self.status)}"


MALFORMED: Final = Refusal(OK)


def bad_request(reason: str) -> Refusal:
    """Return the refusal of a malformed request."""
    return Refusal(Status.BAD_REQUEST, (reason,))


def decode_answer(status: int, payload: Fields, reply: type[M]) -> M | Refusal:
    """Decode a reply, or return the reason why there is none."""
    if status != OK:
        return Refusal(status, payload)
    try:
        return reply.decode(payload)
    except ValidationError:
        return MALFORMED


def reply_of(event: PeerAnswered, reply: type[M]) -> M | Refusal:
    """Return the reply to a call, or the reason why there is none."""
    return decode_answer(event.status, event.payload, reply)
