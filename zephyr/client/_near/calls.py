"""The short way of a function that is cached with `near`: from its arguments to a copy's result."""

from __future__ import annotations

import functools
import sys
from collections.abc import Callable
from typing import Any

from zephyr.client._interruptions import raise_unless_repeated
from zephyr.client._memoize.keys import OrderedKey
from zephyr.client._near.cache import NearCache
from zephyr.client._near.copies import CLOCK_RATE
from zephyr.client._near.results import Decoder
from zephyr.client._near.stream import PREFIX_BYTES_MAX
from zephyr.client._typed.records import ATOMS

REMEMBERED_KEYS_MAX = 4096
ARGUMENTS_BYTES_MAX = 512
"""The key of a call is remembered only if its arguments take no more memory."""

KeyOf = Callable[[tuple[Any, ...], dict[str, Any]], bytes]


class NearCalls:
    """Finds the copies of one function's results."""

    def __init__(
        self, near: NearCache, prefix: bytes, key_of: KeyOf, decoder: Decoder, *, is_shared: bool, remembers: bool
    ) -> None:
        """`remembers`: whether a call's key depends on nothing but its arguments."""
        self._near, self._key_of, self._decoder, self._is_shared = near, key_of, decoder, is_shared
        self._prefix = prefix[:PREFIX_BYTES_MAX]  # An overlong key keeps only its beginning.
        self._stale_s = decoder.aged_below_s * CLOCK_RATE
        self._remembered = _remembering(key_of) if remembers else None
        near.follow(self._prefix)

    def find(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> tuple[bytes, Callable[[], Any] | None]:
        """Return a call's key, and what makes its result if a copy may be served. Raises TypeError or ValueError."""
        key = b""
        if (remembered := self._remembered) is not None:
            try:
                key = remembered(*args, **kwargs)
            except (LookupError, TypeError):  # The arguments are not plain, or have no hash.
                pass
            except Exception as error:  # noqa: BLE001  # from an argument's `__hash__`
                raise_unless_repeated(error, functools.partial(remembered, *args, **kwargs))
        if key:
            copy = self._near.find_key(key, self._stale_s, self._prefix)
            return key, None if copy is None or copy.order else self._near.maker(copy, self._decoder, self._is_shared)
        if not (key := self._key_of(args, kwargs)).startswith(self._prefix):
            raise ValueError(f"near is {self._prefix!r}, but the key function has returned a key without that prefix")
        name, order = (bytes(key), key.order) if type(key) is OrderedKey else (key, "")
        copy = self._near.find_key(name, self._stale_s, self._prefix)
        if copy is None or copy.order != order:
            return key, None
        return key, self._near.maker(copy, self._decoder, self._is_shared)


def _remembering(key_of: KeyOf) -> Callable[..., bytes]:
    """Return a quick `key_of` for small, plain and sorted arguments. It raises for others, and keeps none of them."""

    @functools.lru_cache(REMEMBERED_KEYS_MAX, typed=True)  # 1 and True are equal, but have different keys.
    def remembered(*args: Any, **kwargs: Any) -> bytes:
        values = (*args, *kwargs.values())
        if not ATOMS.issuperset(map(type, values)) or sum(map(sys.getsizeof, values)) > ARGUMENTS_BYTES_MAX:
            raise LookupError
        if type(key := key_of(args, kwargs)) is OrderedKey:
            raise LookupError
        return key

    return remembered
