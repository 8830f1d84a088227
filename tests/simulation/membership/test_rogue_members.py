"""No packet ends a node: members whose requests, answers and gossip are wrong in any place cost only themselves.

Each frame and each gossip message of one member is changed in a random place, as far as the codecs let it pass. An
exception in the core ends the process, so none may come of it.
"""

import random
from copy import copy
from math import inf, nan

import pytest

from tests.support.simulation.cluster import start_cluster
from zephyr.chaos.sim.world.simulator import Simulation
from zephyr.errors import WireError
from zephyr.gossip.codec import encode_message
from zephyr.gossip.envelope import Envelope
from zephyr.protocol.frames import decode_frame, encode_reply, encode_request
from zephyr.protocol.model import Condition, ReadRequest, ScanCursor, ScanRequest, UpdateRequest, WriteRequest
from zephyr.protocol.peer import LENGTH_BYTES, Operation

IDS = ("n1", "n2", "n3", "n4")
ROGUE = "n4"
RUN_S = 12.0
CHANGED_MIN = 300
VALUES = (
    None, True, False, 0, 1, -1, 3, 16384, (1 << 63) - 1, (1 << 64) - 1, -(1 << 63), 0.5, nan, inf,
    "", "n1", "n4", "quorum", "all", "٣", "x" * 300, b"", b"k1", bytes(8), bytes(16), b"\xff" * 16, bytes(40),
    b"y" * 2000, (), ((),), (None,), (0, ()), (b"k1",), ("n1", b"k1", bytes(40)), {}, {"a": 1},
)  # fmt: skip


def changed(value, rng: random.Random):
    """Return a value with one random place changed: replaced, removed or doubled."""
    if type(value) is tuple and value and rng.random() < 0.9:
        place = rng.randrange(len(value))
        match rng.randrange(8):
            case 0:
                return value[:place] + value[place + 1 :]
            case 1:
                return value[: place + 1] + value[place:]
            case _:
                return (*value[:place], changed(value[place], rng), *value[place + 1 :])
    if type(value) is bytes and value and rng.random() < 0.5:
        place = rng.randrange(len(value))
        return value[:place] + rng.randbytes(1) + value[place + 1 :]
    if type(value) is int and rng.random() < 0.5:
        return value + rng.choice((-1, 1, 1000, -1000, 1 << 40))
    return rng.choice(VALUES)


def decoded(frame: bytes):
    """Return the frame as the other side decodes it; None if that side would close the connection."""
    try:
        return decode_frame(frame[LENGTH_BYTES:])
    except WireError:
        return None


class Rogue(Simulation):
    """A cluster in which one member sends wrong messages half of the time."""

    def __init__(self, seed: int, *, settings) -> None:
        super().__init__(seed, settings=settings)
        self.chance = random.Random(seed)
        self.is_rogue = False
        self.changed_count = 0

    def _change(self, node_id: str) -> bool:
        is_changed = self.is_rogue and node_id == ROGUE and self.chance.random() < 0.5
        self.changed_count += is_changed
        return is_changed

    def _arrive(self, caller, effect, version):
        if self._change(caller.node.settings.id):
            operation = self.chance.choice((effect.operation, *Operation))
            arguments = changed(effect.arguments, self.chance)
            if type(arguments) is not tuple:
                return
            request = decoded(encode_request(1, operation, version, 1000, arguments))
            if request is None:
                return
            effect = copy(effect)
            effect.operation, effect.arguments = request.operation, request.arguments
        super()._arrive(caller, effect, version)

    def _answer(self, caller, effect, reply):
        status, payload = int(reply[0]), reply[1]
        is_changed = self._change(effect.node_id)
        if is_changed:
            payload = changed(payload, self.chance)
            status = self.chance.choice((status, status, self.chance.randrange(16)))
        frame = decoded(encode_reply(1, status, payload)) if type(payload) is tuple else None
        assert frame is not None or is_changed, "the answer to any request can be encoded and decoded"
        if frame is not None:
            super()._answer(caller, effect, (frame.status, frame.payload))

    def _send_packet(self, sender, receiver, messages, source):
        if self._change(sender.node.settings.id):
            messages = tuple(self._gossiped(message) for message in self._opened(messages))
        super()._send_packet(sender, receiver, messages, source)

    def _opened(self, messages):
        sender, reader = (Envelope(self.settings.cluster, name, None, self.chance.randbytes) for name in ("a", "b"))
        return reader.open(sender.seal(messages, 1)).messages

    def _gossiped(self, message) -> bytes:
        """Encode another message of its kind, which the codec on the other side takes."""
        for _ in range(20):
            fields = changed(tuple(message), self.chance)
            try:
                data = encode_message(type(message)(*fields))
                self._opened((data,))
            except Exception:  # noqa: BLE001, S112  # this side may not be able to say it at all
                continue
            return data
        return encode_message(message)


@pytest.mark.nightly(but=["etcd"])
@pytest.mark.parametrize(("seed", "etcd"), [(0, False), (1, True)], ids=["gossip", "etcd"])
def test_a_member_that_sends_wrong_fields_raises_nothing_in_the_others(seed, etcd):
    join = () if etcd else tuple(f"{node_id}:79" for node_id in IDS)
    world = start_cluster(len(IDS), seed=seed, kind=Rogue, wait_s=5, **({} if etcd else {"etcd": (), "join": join}))
    world.is_rogue = True
    while world.now_s < RUN_S:
        for node_id in IDS:
            key = b"k%d" % world.chance.randrange(20)
            for request in (
                ReadRequest(key),
                WriteRequest(key, b"1"),
                UpdateRequest(key, "increment", step=1),
                UpdateRequest(key, "put", (Condition(is_match=False, versions=()),), b"2"),
                ScanRequest(b"", 10, ScanCursor(0, b"")),
            ):
                if node_id in world.nodes and not world.nodes[node_id].stopped:
                    world.submit(node_id, request)
        world.wait(0.2)
    assert world.changed_count > CHANGED_MIN
