"""OpenTelemetry spans for a client's operations, as a hook (docs/python.md#tracing-and-counting).

They follow the stable semantic conventions for database clients. A span never gets the text of an exception, because
that can quote a key or a value.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

from zephyr.client.errors import ConditionFailedError
from zephyr.client.messages import Call

try:
    from opentelemetry import trace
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
    """A hook that makes a span for each operation, and makes the nodes' spans its children."""

    def __init__(self, *, keys: bool = False, tracer_provider: trace.TracerProvider | None = None) -> None:
        """With `keys`, spans name their keys. The default provider is the global one, even if that is set later."""
        self._has_keys = keys
        self._tracer = trace.get_tracer("zephyrcache-client", tracer_provider=tracer_provider)

    @contextlib.contextmanager
    def __call__(self, call: Call) -> Iterator[None]:
        """Return the block of an operation's span."""
        name = f"{call.operation} {call.function}" if call.function else call.operation
        known = {
            "db.system.name": "zephyrcache",
            "db.operation.name": call.operation,
            "db.namespace": str(call.database),
        }
        with self._tracer.start_as_current_span(
            name, kind=trace.SpanKind.CLIENT, attributes=known, record_exception=False, set_status_on_exception=False
        ) as span:
            _PROPAGATOR.inject(call.headers)
            yield
            if span.is_recording():
                self._describe(span, call)

    def _describe(self, span: trace.Span, call: Call) -> None:
        if call.server is not None:
            span.set_attributes({"server.address": call.server[0], "server.port": call.server[1]})
        if call.status is not None:
            span.set_attribute("db.response.status_code", str(call.status))
        if len(call.keys) > 1:
            span.set_attribute("db.operation.batch.size", len(call.keys))
        if (stats := call.stats).hits or stats.misses:
            span.set_attributes(
                {"zephyr.hits": stats.hits, "zephyr.misses": stats.misses, "zephyr.near_hits": stats.near_hits}
            )
        # A condition that is not met is an answer, as a miss is. A cancellation is no `Exception`.
        if isinstance(call.error, Exception) and not isinstance(call.error, ConditionFailedError):
            span.set_attribute("error.type", type(call.error).__qualname__)
            span.set_status(trace.StatusCode.ERROR)
        if self._has_keys and call.keys:
            span.set_attribute("zephyr.keys", [_text(key) for key in call.keys[:KEYS_MAX]])


def _text(key: object) -> str:
    """Exporters need valid UTF-8. What is no key may be a value in the wrong place."""
    if isinstance(key, str):
        return key[:KEY_CHARACTERS_MAX].encode(errors="backslashreplace").decode()
    return key[:KEY_CHARACTERS_MAX].decode(errors="backslashreplace") if isinstance(key, bytes) else ""


tracing = Tracing()
"""The hook with the defaults, which Django's settings can name without an import."""
