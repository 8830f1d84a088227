"""Requests of commands to a running cluster, over its HTTP API.

`ask` tries one node after the other, and turns an answer into an exit code. Functions import slow modules only when
they need them, because scripts run `zephyr get` in loops.
"""

from __future__ import annotations

import contextlib
import json
import os
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple, TypeVar
from urllib.parse import quote, unquote, urlencode, urlsplit

import click

from zephyr.cli.lists import ListOption
from zephyr.cli.options import seconds
from zephyr.cli.output import (
    EXIT_ERROR,
    EXIT_NOT_FOUND,
    EXIT_TIME_OUT,
    EXIT_UNREACHABLE,
    EXIT_USAGE,
    CommandError,
    output_option,
)
from zephyr.cli.urls import bad_url, urls_of
from zephyr.text.redact import redact_url

NODE_HEADER = "X-Zephyr-Coordinator"
"""Header of each answer of a node. Answers without it come from another server, such as a proxy."""
EXIT_OF_STATUS = {404: EXIT_NOT_FOUND, 503: EXIT_TIME_OUT, 504: EXIT_TIME_OUT}
"""Exit codes of some HTTP statuses. Other errors have `EXIT_ERROR`."""
SAFE_METHODS = frozenset({"GET", "HEAD"})
"""Methods that may be sent to another node after a node gave no answer."""
DURATION_MAX_S = 3600.0
"""Longest duration that an option accepts."""
SILENCE_MAX_S = 45.0
"""Silence after which a followed node counts as gone. A node sends a heartbeat every 15 s."""
LINE_BYTES_MAX = 1 << 20
"""Longest line of an event stream, far longer than any event."""

Command = TypeVar("Command", bound=Callable[..., Any])


class Answer(NamedTuple):
    """Answer of a node to a request."""

    status: int
    headers: Mapping[str, str]
    body: bytes


class UnreachableError(CommandError):
    """A node gave no answer. If `sent` is true, it may have acted on the request."""

    def __init__(self, url: str, error: Exception, *, sent: bool) -> None:
        """`error` is the failure that the network reported."""
        cause = "timed out" if isinstance(error, TimeoutError) else str(error) or type(error).__name__
        super().__init__(f"{redact_url(url)}: {cause}", EXIT_TIME_OUT if sent else EXIT_UNREACHABLE)
        self.sent = sent


def _urls(_context: click.Context, _parameter: click.Parameter, text: str) -> list[str]:
    return urls_of(text)


def duration_s(_context: click.Context, _parameter: click.Parameter, text: str | None) -> float | None:
    """Parse an option such as 500ms or 10s, above 0 and at most an hour. Return None when it is not given."""
    if text is None:
        return None
    value_s = seconds(text)
    if not 0 < value_s <= DURATION_MAX_S:
        raise click.BadParameter(f"{text} is not above 0 and at most 1h.")
    return value_s


def client_options(command: Command) -> Command:
    """Add the options of every client command: --url, --timeout and --output."""
    command = click.option(
        "--url", "urls", envvar="ZEPHYR_URL", default="http://127.0.0.1:8080", callback=_urls, show_default=True,
        cls=ListOption, metavar="URL,...", help="Nodes to contact, in failover order.",
    )(command)  # fmt: skip
    command = click.option(
        "--timeout", "timeout_s", default="10s", callback=duration_s, show_default=True,
        metavar="DURATION", help="Timeout per node.",
    )(command)  # fmt: skip
    return output_option(command)


def ask(
    urls: Sequence[str],
    timeout_s: float,
    method: str,
    path: str,
    *,
    body: bytes | None = None,
    headers: Mapping[str, str] | None = None,
) -> Answer:
    """Return the first answer of a node that is not an error.

    The next URL is asked only if the request changed nothing: it did not reach the node, or it only reads. Raises
    CommandError with the matching exit code.
    """
    if not urls:
        raise CommandError("--url: set at least one URL", EXIT_USAGE)
    failures = []
    for url in urls:
        try:
            answer = _ask_one(url, timeout_s, method, path, body=body, headers=headers or {})
        except UnreachableError as error:
            failures.append(error)
            if error.sent and method not in SAFE_METHODS:
                raise CommandError(
                    f"{error}: it is unknown whether the request was carried out", EXIT_TIME_OUT
                ) from None
            continue
        if NODE_HEADER not in answer.headers and answer.status < 500:  # A proxy has its own errors if no node answers.
            raise CommandError(_stranger(url, answer), EXIT_ERROR)
        if answer.status >= 400:
            raise CommandError(_problem(answer), EXIT_OF_STATUS.get(answer.status, EXIT_ERROR))
        return answer
    exit_code = EXIT_TIME_OUT if any(failure.sent for failure in failures) else EXIT_UNREACHABLE
    raise CommandError("; ".join(map(str, failures)), exit_code)


def _stranger(url: str, answer: Answer) -> str:
    """Describe the answer of a server that is no node."""
    place = answer.headers.get("Location")
    why = f"it redirects to {place}" if place else f"its answer has status {answer.status}"
    return f"{redact_url(url)} is no ZephyrCache node: {why}; check --url"


def _ask_one(
    url: str, timeout_s: float, method: str, path: str, *, body: bytes | None, headers: Mapping[str, str]
) -> Answer:
    import http.client  # noqa: PLC0415  # slow: it imports ssl and email

    connection, prefix, credentials = _connected(url, timeout_s)
    encoded = {name: os.fsencode(text) for name, text in headers.items()}
    try:
        with contextlib.suppress(BrokenPipeError, ConnectionResetError):
            # The node may refuse a value before it has read all of it. Its answer can still be read.
            connection.request(method, prefix + path, body, credentials | encoded)
        response = connection.getresponse()
        return Answer(response.status, response.headers, response.read())
    except (OSError, http.client.HTTPException) as error:
        raise UnreachableError(url, error, sent=True) from None
    except ValueError:
        raise CommandError("an ETag or a content type cannot contain a line break", EXIT_USAGE) from None
    finally:
        connection.close()


def _connected(url: str, timeout_s: float) -> tuple[Any, str, dict[str, Any]]:
    """Return a connection to a node, the prefix of its paths, and the header with the URL's name and password.

    Raises CommandError.
    """
    import http.client  # noqa: PLC0415
    from base64 import b64encode  # noqa: PLC0415

    try:
        parts = urlsplit(url if "://" in url else f"http://{url}")
        kind: Any = {"http": http.client.HTTPConnection, "https": http.client.HTTPSConnection}[parts.scheme]
        connection = kind(
            parts.hostname or "", kind.default_port if parts.port is None else parts.port, timeout=timeout_s
        )
    except (ValueError, KeyError, http.client.InvalidURL):
        raise bad_url(url) from None
    try:
        connection.connect()
    except (OSError, UnicodeError) as error:
        raise UnreachableError(url, error, sent=False) from None
    credentials = {}
    if parts.username is not None:  # A proxy may ask for them.
        pair = f"{unquote(parts.username)}:{unquote(parts.password or '')}"
        credentials["Authorization"] = b"Basic " + b64encode(pair.encode())
    return connection, parts.path.rstrip("/"), credentials


def follow(urls: Sequence[str], timeout_s: float, path: str, last_id: int) -> Iterator[tuple[str, Any]]:
    """Yield the events of the first node that answers as (kind, data), starting after `last_id`.

    The stream has no end. Raises CommandError with exit code 2 when the node cannot be reached or has gone.
    """
    if not urls:
        raise CommandError("--url: set at least one URL", EXIT_USAGE)
    failures = []
    for url in urls:
        try:
            connection, prefix, credentials = _connected(url, timeout_s)
        except UnreachableError as error:
            failures.append(error)
            continue
        try:
            yield from _events(url, connection, prefix + path, credentials, last_id)
        finally:
            connection.close()
    raise CommandError("; ".join(map(str, failures)), EXIT_UNREACHABLE)


def _events(
    url: str, connection: Any, path: str, credentials: dict[str, Any], last_id: int
) -> Iterator[tuple[str, Any]]:
    """Read Server-Sent Events. A node writes the data of each event as one line."""
    import http.client  # noqa: PLC0415

    sock = connection.sock  # The connection drops its reference when the end of the answer closes it.
    try:
        headers = {"Accept": "text/event-stream", "Last-Event-ID": str(last_id)}
        connection.request("GET", path, headers=credentials | headers)
        response = connection.getresponse()
        if response.status >= 400:
            refusal = Answer(response.status, response.headers, response.read())
            raise CommandError(_problem(refusal), EXIT_OF_STATUS.get(refusal.status, EXIT_ERROR))
        if response.headers.get_content_type() != "text/event-stream":
            raise CommandError("the answer does not come from a ZephyrCache node; check --url", EXIT_ERROR)
        sock.settimeout(SILENCE_MAX_S)
        kind = ""
        while (line := response.readline(LINE_BYTES_MAX)).endswith(b"\n"):
            name, _, value = line.decode(errors="replace").rstrip("\n").partition(": ")
            if name == "event":
                kind = value
            elif name == "data":
                yield kind, json.loads(value)
    except (OSError, http.client.HTTPException) as error:
        cause = f"has been silent for {SILENCE_MAX_S:g} s" if isinstance(error, TimeoutError) else str(error)
        raise CommandError(f"{redact_url(url)}: {cause or type(error).__name__}", EXIT_UNREACHABLE) from None
    except ValueError:
        raise CommandError("the answer does not come from a ZephyrCache node; check --url", EXIT_ERROR) from None
    raise CommandError(f"{redact_url(url)}: the node closed the event stream", EXIT_UNREACHABLE)


def _problem(answer: Answer) -> str:
    """Return the node's description of an error (RFC 9457), or the status when there is none."""
    try:
        document = json.loads(answer.body)
        return str(document.get("detail") or document["title"])
    except (ValueError, KeyError, AttributeError):
        return f"the answer has status {answer.status}"


def quoted(key: bytes) -> str:
    """Return a key, percent-encoded for a path. Raises CommandError for an empty one."""
    if not key:
        raise CommandError("the key is empty; it needs at least one byte", EXIT_USAGE)
    return quote(key, safe="")


def query_of(pairs: Iterable[tuple[str, str | int | None]]) -> str:
    """Encode the parameters that are not None. A space becomes %20, because older nodes take `+` literally."""
    return urlencode([(name, os.fsencode(str(value))) for name, value in pairs if value is not None], quote_via=quote)


def document_of(answer: Answer, *names: str) -> dict[str, Any]:
    """Parse the JSON object of an answer, which must have these names. Raises CommandError."""
    try:
        document = json.loads(answer.body)
    except ValueError:
        document = None
    if not isinstance(document, dict) or not all(name in document for name in names):
        raise CommandError("the answer does not come from a ZephyrCache node; check --url", EXIT_ERROR)
    return document
