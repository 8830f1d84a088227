"""Errors for clients: each type has a name, a status and a title that never change (RFC 9457).

`docs/http-reference.md` lists them, and OpenAPI names those of each request.
"""

from dataclasses import dataclass
from typing import Any, Final

from zephyr.errors import RequestError
from zephyr.protocol.model import Failure
from zephyr.store.record import ValueType, type_words

PROBLEM_TYPE_PREFIX: Final = "urn:zephyr:problem:"
SHOWN_CHARACTERS_MAX: Final = 64
"""Limit of a client's text that is quoted in an error."""


@dataclass(frozen=True, slots=True)
class Problem:
    """A type of error. `name` is the stable last part of its URN."""

    name: str
    status: int
    title: str
    retryable: bool = False
    """Whether the same request may succeed if it is sent again. That is safe, because nothing was applied, or because
    applying it twice has the same effect as once."""
    retry_after_s: int = 1
    """Time that a client should wait before it sends the request again (429 and 503). In about a second, a queue
    empties, or a connection is made again."""


MALFORMED: Final = Problem("malformed-request", 400, "The request cannot be read")
BAD_KEY: Final = Problem("malformed-key", 400, "The key cannot be read")
KEY_CHANGED: Final = Problem("key-changed", 400, "The key has changed on its way")
BAD_PARAMETER: Final = Problem("bad-parameter", 400, "A parameter is wrong")
BAD_HEADER: Final = Problem("bad-header", 400, "A header is wrong")
TLS_REQUIRED: Final = Problem("tls-required", 400, "The connection must use TLS")
UNAUTHORIZED: Final = Problem("unauthorized", 401, "A valid token is required")
FORBIDDEN: Final = Problem("forbidden", 403, "The token's role does not allow this")
CROSS_ORIGIN: Final = Problem("cross-origin", 403, "A web page of another origin asks for a change")
UNKNOWN_PAGE: Final = Problem("unknown-page", 404, "There is no such page")
UNKNOWN_MEMBER: Final = Problem("unknown-member", 404, "There is no such member")
NO_CERTIFICATE: Final = Problem("no-certificate", 404, "This node has no report of that member's death")
NOT_FOUND: Final = Problem("not-found", 404, "The key is not here")
METHOD_NOT_ALLOWED: Final = Problem("method-not-allowed", 405, "The method is not allowed here")
TOO_SLOW: Final = Problem("too-slow", 408, "The request arrived too slowly", retryable=True)
CANNOT_EVICT: Final = Problem("cannot-evict", 409, "This node cannot propose the eviction")
CANNOT_DRAIN: Final = Problem("cannot-drain", 409, "That member cannot be drained now")
CANNOT_UPGRADE: Final = Problem("cannot-upgrade", 409, "The upgrade cannot be finished now")
CANNOT_STOP: Final = Problem("cannot-stop", 409, "The cluster cannot save and stop now")
WEAK_QUORUMS: Final = Problem("weak-quorums", 409, "Read and write quorums do not overlap in this cluster")
WRONG_TYPE: Final = Problem("wrong-type", 409, "The value is of a type that HTTP cannot read")
PRECONDITION_FAILED: Final = Problem("precondition-failed", 412, "The current value does not meet the condition")
VALUE_TOO_LARGE: Final = Problem("value-too-large", 413, "The value is too large")
ANSWER_TOO_LARGE: Final = Problem("answer-too-large", 413, "The values of this batch are too large for one answer")
KEY_TOO_LONG: Final = Problem("key-too-long", 414, "The key is too long")
UNSUPPORTED_ENCODING: Final = Problem("unsupported-encoding", 415, "The encoding of the body is not supported")
EXPECTATION_FAILED: Final = Problem("expectation-failed", 417, "The expectation cannot be met")
HOST_NOT_ALLOWED: Final = Problem("host-not-allowed", 421, "The node does not serve this host name")
TOO_MANY_BODIES: Final = Problem(
    "too-many-bodies", 429, "The node is receiving too much at once; nothing was done", retryable=True
)
OVERLOADED: Final = Problem("overloaded", 429, "The node is overloaded", retryable=True)
HEADERS_TOO_LARGE: Final = Problem("headers-too-large", 431, "The header block is too large")
INTERNAL_ERROR: Final = Problem("internal-error", 500, "The node failed to answer")
NOT_SUPPORTED: Final = Problem("not-supported", 501, "This is not supported yet")
CANNOT_FLUSH: Final = Problem(
    "cannot-flush", 503, "Keys cannot be removed by prefix now; nothing was removed", retryable=True
)
TOO_MANY_FLUSHES: Final = Problem(
    "too-many-flushes", 429, "Too many prefixes were flushed lately; nothing was done", retryable=True,
    retry_after_s=60,
)  # fmt: skip
FLUSH_UNCONFIRMED: Final = Problem(
    "flush-unconfirmed", 504, "It is not known that every member has removed the keys", retryable=True
)
NOT_READY: Final = Problem("not-ready", 503, "The node is not ready", retryable=True)
DEADLINE_PASSED: Final = Problem(
    "deadline-passed", 503, "The request waited in the node beyond its deadline; nothing was applied", retryable=True
)
TOO_MANY_STREAMS: Final = Problem("too-many-streams", 503, "Too many clients watch this node", retryable=True)
TOO_MANY_CONNECTIONS: Final = Problem("too-many-connections", 503, "Too many connections are busy", retryable=True)

FAILURES: Final[dict[Failure, Problem]] = {
    Failure(problem.name): problem
    for problem in (
        Problem("unavailable", 503, "Too few replicas can be reached; nothing was applied", retryable=True),
        Problem("outcome-unknown", 504, "Too few replicas answered in time; the outcome is unknown", retryable=True),
        Problem("memory-bound", 507, "The item is larger than the memory bound"),
        OVERLOADED,
        Problem("clock-skew", 503, "The clocks of the nodes differ too much; nothing was applied", retryable=True),
        PRECONDITION_FAILED,
        Problem("conflict", 409, "Another write won the race", retryable=True),
        Problem("not-a-number", 409, "The value is not an integer of 64 bits, or the sum would not be one"),
        WRONG_TYPE,
        NOT_FOUND,
        KEY_TOO_LONG,
        DEADLINE_PASSED,
    )
}
"""Each failure of a request has the name of its problem."""
FLUSH_FAILURES: Final[dict[Failure, Problem]] = {
    Failure.UNAVAILABLE: CANNOT_FLUSH,
    Failure.OVERLOADED: TOO_MANY_FLUSHES,
    Failure.UNKNOWN: FLUSH_UNCONFIRMED,
}
UNSERVED_STATUSES: Final = (503, 504)
"""Statuses of requests that this node could not serve, although another might."""
WAIT_STATUSES: Final = (429, 503)
"""Statuses with a `Retry-After` header."""


class RefusedError(RequestError):
    """The request is refused, and nothing was applied."""

    def __init__(self, problem: Problem, detail: str, lines: bytes = b"") -> None:
        """`lines` are additional headers of the response."""
        super().__init__(detail)
        self.problem = problem
        self.detail = detail
        self.lines = lines


def method_not_allowed(allowed: tuple[str, ...]) -> RefusedError:
    """Build the refusal of a method. It names the allowed ones."""
    text = ", ".join(allowed)
    return RefusedError(METHOD_NOT_ALLOWED, f"allowed here: {text}", f"Allow: {text}\r\n".encode())


def no_string(value_type: ValueType) -> str:
    """Return the detail for a read of a value that is not a string."""
    return f"the key holds {type_words(value_type)}: read it with a Redis client, or overwrite or delete it"


def counts_as_error(problem: Problem) -> bool:
    """Return whether a problem counts as an error. A miss and an unmet condition are normal results."""
    return problem is not NOT_FOUND and problem is not PRECONDITION_FAILED


def problem_members(problem: Problem, detail: str) -> dict[str, Any]:
    """Return the members of a problem document (RFC 9457), and `retryable`."""
    return {
        "type": PROBLEM_TYPE_PREFIX + problem.name,
        "title": problem.title,
        "status": problem.status,
        "detail": detail,
        "retryable": problem.retryable,
    }


def shown(text: str) -> str:
    """Quote a client's text, shortened to keep an error to one sentence."""
    return repr(text if len(text) <= SHOWN_CHARACTERS_MAX else text[:SHOWN_CHARACTERS_MAX] + "...")
