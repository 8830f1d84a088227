"""Random histories for near caches before a model of a node."""

import random
from math import inf

from tests.support.clients.near_model import ModelNode


class Play:
    """Random reads, writes and faults, also in the middle of each other. Each read is checked against the history."""

    KEYS = (b"a", b"b", b"c")

    def __init__(self, seed):
        self.random, self.node = random.Random(seed), ModelNode()
        self.node.clock_rate = self.random.choice([0.9995, 1, 1.0009])
        self.caches = [self.node.client(near_bytes=size) for size in (2200, 1 << 20)]
        self.history = {key: [[None, inf]] for key in self.KEYS}
        """Each value of a key, with the time from which no read may begin that returns it."""
        self.in_transit, self.depth, self.hits = [], 0, 0

    def actions(self):
        """Return what can happen, with its weight."""
        usual = {self.read: 40, self.write: 6, self.own_write: 3, self.send: 18, self.deliver: 10, self.wait: 20}
        return usual | {self.flush: 0.3, self.end: 0.3, self.sleep: 0.3}

    def step(self):
        actions = self.actions()
        self.depth += 1
        self.random.choices(list(actions), list(actions.values()))[0]()
        self.depth -= 1

    def interleave(self):
        self.node.meanwhile = [
            lambda: [self.step() for _ in range(self.random.choice([0, 0, 1, 6]) * (self.depth < 3))]
        ]

    def read(self):
        cache, keys = self.random.choice(self.caches), self.random.sample(self.KEYS, self.random.choice([1, 1, 2]))
        self.check(keys, lambda: cache.get_many(keys) if len(keys) > 1 else {keys[0]: cache.get(keys[0])})

    def check(self, keys, read):
        began_s, count = self.node.true_s, len(self.node.requests)
        outdated = {id(item) for key in keys for item in self.history[key] if item[1] <= began_s}
        self.interleave()
        values = read()
        self.hits += count == len(self.node.requests)
        for key in keys:
            value = values.get(key)
            is_gone = value is None and self.node.stored(key) is None
            assert is_gone or any(item[0] == value and id(item) not in outdated for item in self.history[key])

    def note(self, key, value, ttl_s=inf):
        """Return the entries that a write outdates. Each value is followed by the miss at its expiry."""
        earlier = list(self.history[key])
        for item in earlier:
            item[1] = min(item[1], self.node.true_s + 1)
        self.history[key] = [item for item in earlier if item[1] > self.node.true_s - 1e5]
        self.history[key] += [[value, self.node.true_s + ttl_s]] + [[None, inf]] * (ttl_s < inf)
        return earlier

    def change(self):
        value = self.random.choice([None, *[b"%d" % self.node.version] * 3])
        return self.random.choice(self.KEYS), value, self.random.choice([inf, inf, 1.5, 3]) if value else inf

    def write(self):
        self.node.write(*(change := self.change()))
        self.note(*change)

    def own_write(self):
        key, value, ttl_s = self.change()
        cache, earlier = self.random.choice(self.caches), self.note(key, value, ttl_s)
        self.interleave()
        cache.set(key, value, ttl=None if ttl_s == inf else ttl_s) if value else cache.delete(key)
        for item in earlier:
            item[1] = min(item[1], self.node.true_s)

    def flush(self):
        self.node.flush()
        for key in self.KEYS:
            self.note(key, None)

    def open_streams(self):
        self.node.streams = [stream for stream in self.node.streams if not stream.is_closed]
        return self.node.streams

    def send(self):
        is_whole = self.random.random() < 0.7
        self.in_transit += [(stream, stream.event(is_whole=is_whole)) for stream in self.open_streams()]

    def deliver(self):
        count = self.random.choice([1, 2, len(self.in_transit), len(self.in_transit)])
        for stream, event in self.in_transit[:count]:
            stream.arrived.append(event)
        del self.in_transit[:count]

    def wait(self):
        self.node.wait(self.random.choice([0.001, 0.01, 0.1, 0.1, 0.3, 0.9]))

    def end(self):
        for stream in self.open_streams()[:1]:
            self.in_transit.append((stream, EOFError()))

    def sleep(self):
        seconds = self.random.choice([0.03, 0.5, 100])
        self.node.true_s += seconds
        self.node.unix_s += seconds
