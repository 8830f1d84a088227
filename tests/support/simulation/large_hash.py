"""A client with one large hash, and the commands that change it."""

from tests.support.simulation.replication import owners_of
from tests.support.simulation.updates import KEY, KeyClient
from zephyr.config import Settings
from zephyr.redis.dumps import reference_in
from zephyr.redis.requests import replies_for, request_for, update_for
from zephyr.ring.slots import key_slot
from zephyr.store.large.head import is_head, revision_of

VALUE_MAX = Settings().value_max
FIELDS = {b"field-%d" % number: b"%040d" % number for number in range(2000)}


def hset(fields, key=KEY):
    return [b"hset", key, *[word for pair in fields.items() for word in pair]]


def block(*commands, **options):
    request = (update_for if reference_in(commands) else request_for)(commands[0][1], commands, VALUE_MAX)
    for name, value in options.items():
        setattr(request, name, value)
    return request


def held(node, key=KEY):
    """Return what a node has of a large hash, or None without the body of its head."""
    head = node.store.stored(key_slot(key), key)
    found = node.store.bodies.find(key, revision_of(head)) if is_head(head) else None
    return found and found.items(0, found.count)


class LargeHashClient(KeyClient):
    """Has written one large hash to all its owners."""

    def __init__(self, **changes):
        super().__init__(redis="6379", **changes)
        self.fields = dict(FIELDS)
        assert self.run(self.outsider, hset(FIELDS)) == [len(FIELDS)]
        assert self.run(self.first, hset({b"field-0": FIELDS[b"field-0"]})) == [0]  # This head has not all fields.
        self.cluster.wait(0.1)
        for owner in owners_of(self.cluster, KEY):
            self.cluster.node(owner).store.bodies.holdings[KEY].log.clear()  # As after a minute.

    def run(self, node_id, *commands, **options):
        request = block(*commands, **options)
        outcome = self.cluster.ask(node_id, request)
        return outcome.failure or replies_for(request, commands, outcome, self.cluster.instant().unix_ms, VALUE_MAX)

    def change(self, count, by=""):
        for _ in range(count):
            field = b"new-%d" % len(self.fields)
            self.fields[field] = b"value"
            assert self.run(by or self.first, [b"hset", KEY, field, b"value"]) == [1]

    def fetcher(self, node_id):
        return self.cluster.node(node_id).coordinator.body_fetcher

    def assert_replicated(self, key=KEY):
        for node_id in self.cluster.node(next(iter(self.cluster.nodes))).ring.owners(key_slot(key)):
            assert held(self.cluster.node(node_id), key) == self.fields
            self.cluster.node(node_id).store.check_invariants()

    def drop(self, *operations, to=()):
        """Let these calls vanish, to some nodes or to all."""
        passes = type(self.cluster)._passes.__get__(self.cluster)
        self.cluster._passes = lambda sender, target, *more: (
            not (more and more[0] in operations and (not to or target in to)) and passes(sender, target, *more)
        )
