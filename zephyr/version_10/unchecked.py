"""The values that a node does not give out at cluster version 10, because it has yet to check them."""

from collections.abc import Callable

from zephyr.protocol.keys import Key


class UncheckedValues:
    """Says which keys count for no read, and are in no page (`zephyr.version_10.stale_values`)."""

    def __init__(self, has_older_value: Callable[[int, Key], bool] = lambda _slot, _key: True) -> None:
        """A key stops waiting when a write or a flush has replaced its older value."""
        self._has_older_value = has_older_value
        self.slots: dict[int, set[Key]] = {}
        """Slot -> the keys that wait for an absent owner, or an empty set if the slot has not been searched yet."""

    def has(self, slot: int, key: Key) -> bool:
        """Return whether a key is unchecked."""
        keys = self.slots.get(slot)
        return keys is not None and (not keys or (key in keys and self._has_older_value(slot, key)))
