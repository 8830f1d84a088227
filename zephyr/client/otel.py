"""OpenTelemetry spans for a client's operations, as a hook (docs/python.md#tracing-and-counting).

They follow the stable semantic conventions for database clients. A span never gets the text of an exception, because
that can quote a key or a value.

Only what asks the cluster gets a database span. A near hit gets an internal span, and so does a call of a cached
function, whose requests are its children.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

from zephyr.client._hooks import HOOKED, Details
from zephyr.client.errors import ConditionFailedError
from zephyr.client.messages import Call

try:
    from opentelemetry import context, trace
    from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator
except ModuleNotFoundError as missing:
    raise ModuleNotFoundError(
        "tracing needs OpenTelemetry: install the client with its extra, as zephyrcache-client[otel]",
        name="opentelemetry",
    ) from missing

__all__ = ["Tracing", "tracing"]

KEYS_MAX = 32
KEY_CHARACTERS_MAX = 256
"""A span names only so many keys, and only so much of each."""
_PROPAGATOR = TraceContextTextMapPropagator()
"""Nodes read only this format. The application's own propagators would also send them its baggage."""


class Tracing:
    """A hook that makes a span for each operation, and makes the nodes' spans its children. `tracing` is one.

    Spans follow OpenTelemetry's conventions for database clients, and never hold values or the text of an error. Reads
    add the attributes `zephyr.hits`, `zephyr.misses` and `zephyr.near_hits`.
    """

    def __init__(self, *, keys: bool = False, tracer_provider: trace.TracerProvider | None = None) -> None:
        """With `keys`, spans name their keys. The default provider is the global one, even if that is set later."""
        self._has_keys = keys
        self._tracer = trace.get_tracer("zephyrcache-client", tracer_provider=tracer_provider)

    @contextlib.contextmanager
    def __call__(self, call: Call) -> Iterator[None]:
        """Return the block of an operation's span."""
        details = HOOKED.get() or Details()
        details.tracer = self
        is_request = not (details.is_fill or details.is_local)
        with self._tracer.start_as_current_span(
            f"{call.operation} {call.function}" if call.function else call.operation,
            kind=trace.SpanKind.CLIENT if is_request else trace.SpanKind.INTERNAL,
            attributes=_known_before(call) if is_request else None,
            record_exception=False,
            set_status_on_exception=False,
        ) as span:
            if is_request:
                _PROPAGATOR.inject(call.headers)
            yield
            if span.is_recording():
                if is_request:
                    _describe_request(span, call)
                self._describe(span, call, details)

    @contextlib.contextmanager
    def muted(self) -> Iterator[None]:
        """Return a block without the spans of HTTP libraries, whose URLs would name keys, and whose 404 is an error."""
        token = context.attach(context.set_value(context._SUPPRESS_INSTRUMENTATION_KEY, value=True))  # noqa: SLF001
        try:
            yield
        finally:
            context.detach(token)

    def _describe(self, span: trace.Span, call: Call, details: Details) -> None:
        if (stats := call.stats).hits or stats.misses:
            span.set_attributes(
                {"zephyr.hits": stats.hits, "zephyr.misses": stats.misses, "zephyr.near_hits": stats.near_hits}
            )
        # A condition that is not met is an answer, as a miss is. A cancellation is no `Exception`.
        is_answer = details.is_handled or isinstance(call.error, ConditionFailedError)
        if isinstance(call.error, Exception) and not is_answer:
            span.set_attribute("error.type", type(call.error).__qualname__)
            span.set_status(trace.StatusCode.ERROR)
        if self._has_keys and call.keys:
            span.set_attribute("zephyr.keys", [_text(key) for key in call.keys[:KEYS_MAX]])


def _known_before(call: Call) -> dict[str, str]:
    return {"db.system.name": "zephyrcache", "db.operation.name": call.operation, "db.namespace": str(call.database)}


def _describe_request(span: trace.Span, call: Call) -> None:
    if call.server is not None:
        span.set_attributes({"server.address": call.server[0], "server.port": call.server[1]})
    if call.status is not None:
        span.set_attribute("db.response.status_code", str(call.status))
    if len(call.keys) > 1:
        span.set_attribute("db.operation.batch.size", len(call.keys))


def _text(key: object) -> str:
    """Exporters need valid UTF-8. What is no key may be a value in the wrong place."""
    if isinstance(key, str):
        return key[:KEY_CHARACTERS_MAX].encode(errors="backslashreplace").decode()
    return key[:KEY_CHARACTERS_MAX].decode(errors="backslashreplace") if isinstance(key, bytes) else ""


tracing = Tracing()
"""The hook with the defaults, which Django's settings can name without an import."""
