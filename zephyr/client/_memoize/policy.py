"""The options of `get_or_set` and `cached`: how long a result lives, and how it becomes a stored value."""

from __future__ import annotations

import copy
import json
from datetime import timedelta
from typing import Any, Protocol

from zephyr.client.messages import TEXT_TYPE
from zephyr.client.operations import Ttl, Value, content_type_of, to_bytes
from zephyr.text.readers import NO_TTL_WORDS, advice_of, is_word, parse_duration_s

LEASE_S = 10.0
DURATION_MIN_S = 0.001
DURATION_MAX_S = 3650 * 86400.0
"""The longest TTL that a node accepts."""
RELEASE_WAIT_MAX_S = 0.25
"""How long a cancellation waits for the removal of its fill lease or lock, which then goes on in the background."""
GRACE_S = 300
"""A lapsed fill lease stays stored this long, so that a slow caller can still fill. All clients must agree on it."""


class Serializer(Protocol):
    """Any object with `dumps` and `loads`, such as the modules `json` and `pickle`."""

    def dumps(self, value: Any, /) -> bytes | str:
        """Encode a value."""

    def loads(self, data: Any, /) -> Any:
        """Decode what `dumps` has returned."""


class UnstorableError(Exception):
    """A valid result would not survive serialization unchanged, so it is returned without being cached."""

    def __init__(self, result: object, reason: str) -> None:
        super().__init__(reason)
        self.result = result


class Policy:
    """The validated options of a fill: its TTLs, the duration of its lease, and its serializer."""

    def __init__(
        self, ttl: Ttl, stale: Ttl, lease: Ttl, serializer: Serializer | None, *, stale_if_error: bool = False
    ) -> None:
        """Raises ValueError or TypeError."""
        if serializer is not None and not all(callable(getattr(serializer, name, None)) for name in ("dumps", "loads")):
            raise TypeError("a serializer is an object with dumps and loads, such as the module json")
        ttl_s = _seconds("ttl", ttl, DURATION_MIN_S)
        stale_s = _seconds("stale", stale, 0) or 0
        if stale_s and ttl_s is None:
            raise ValueError("stale needs a ttl, because a value without one never ages")
        if not isinstance(stale_if_error, bool):
            raise TypeError("stale_if_error is True or False, and stale says for how long")
        if stale_if_error and stale_s < 1:
            raise ValueError("stale_if_error needs a stale of at least 1 s, because only then is an old value kept")
        self.stale_if_error = stale_if_error
        self.serializer = serializer
        self.function_name = ""
        self.takes_copies = True
        """Whether its callers look in the near cache. If not, their reads must not fill it."""
        self.value_ttl_s = None if ttl_s is None else min(ttl_s + stale_s, DURATION_MAX_S)
        self.aged_below_s = int(stale_s)
        """Nodes report whole seconds. The fraction counts as fresh, so that no value outlives `ttl` and `stale`."""
        self.lease_s = _seconds("lease", lease, DURATION_MIN_S) or LEASE_S
        self.marker_ttl_s = min(self.lease_s + GRACE_S, DURATION_MAX_S)

    def for_function(self, name: str, serializer: Serializer | None, *, takes_copies: bool) -> Policy:
        """Return these options for one of the functions that a decorator may be applied to."""
        policy = copy.copy(self)
        vars(policy).update(function_name=name, serializer=serializer, takes_copies=takes_copies)
        return policy

    def encode(self, result: object) -> tuple[bytes, str]:
        """Return the body and content type of a result. Raises TypeError, or what the serializer raises."""
        try:
            data = result if self.serializer is None else self.serializer.dumps(result)
        except TypeError as error:
            if self.serializer is not json or not self.function_name:
                raise
            raise TypeError(
                f"{self.function_name} returned a {type(result).__qualname__} that json cannot store ({error}): "
                "give cached typed=True, and the function a return annotation"
            ) from None
        if not isinstance(data, Value):
            source = "without a serializer such as json, a result" if self.serializer is None else "what dumps returns"
            raise TypeError(f"{source} must be str or bytes, not {type(data).__name__}")
        return to_bytes(data), content_type_of(data)

    def decode(self, body: bytes, content_type: str) -> Any:
        """Return the result that a value holds. `loads` gets text if `dumps` has returned text."""
        if self.serializer is None:
            return body
        return self.serializer.loads(body.decode(errors="surrogateescape") if content_type == TEXT_TYPE else body)


def _seconds(name: str, duration: Ttl, least_s: float) -> float | None:
    if duration is None or (isinstance(duration, str) and is_word(duration, *NO_TTL_WORDS)):
        return None
    if isinstance(duration, str):
        try:
            seconds = parse_duration_s(duration)
        except ValueError as error:
            raise ValueError(f'{name} is {duration!r}, not a duration such as "10m"{advice_of(error)}') from None
    elif isinstance(duration, timedelta):
        seconds = duration.total_seconds()
    elif isinstance(duration, int | float) and not isinstance(duration, bool):
        seconds = duration
    else:
        raise TypeError(f'{name} is seconds, a timedelta or a duration such as "10m", not {type(duration).__name__}')
    if not least_s <= seconds <= DURATION_MAX_S:
        raise ValueError(f"{name} must be between {least_s:g} s and ten years")
    return seconds
