"""Serializes work by key: one item at a time for each key, and different keys at the same time.

It orders the command blocks of Redis clients (`zephyr.api.resp.window`), and the batches of HTTP
(`zephyr.api.batch`).
"""

from typing import Generic, TypeVar

from zephyr.protocol.keys import Key

Item = TypeVar("Item")


class KeyedQueue(Generic[Item]):
    """A FIFO queue for each key. An item holds its key, like a lock, from the moment it is `ready` until `release`."""

    def __init__(self) -> None:
        self.ready: list[Item] = []
        """The items whose turn it is. Take them from the front. They are few, and an empty deque would cost each
        idle connection 760 bytes."""
        self.lines: dict[Key, list[Item]] = {}
        """Held key -> the items that wait for it."""

    def add(self, key: Key, item: Item) -> None:
        """Queue an item behind the earlier ones of its key."""
        if key in self.lines:
            self.lines[key].append(item)
        else:
            self.lines[key] = []
            self.ready.append(item)

    def hold(self, key: Key) -> None:
        """Give a free key to an item that has started without queueing."""
        self.lines[key] = []

    def release(self, key: Key) -> None:
        """Pass a key to its next item.

        That item goes before other ready ones, because the longest queue determines the total time.
        """
        line = self.lines[key]
        if line:
            self.ready.insert(0, line.pop(0))
        else:
            del self.lines[key]

    def clear(self) -> list[Item]:
        """Free all keys, and return the items that have not been taken."""
        items = [*self.ready, *[item for line in self.lines.values() for item in line]]
        self.ready.clear()
        self.lines.clear()
        return items
