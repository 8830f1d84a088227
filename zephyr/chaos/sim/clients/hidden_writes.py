"""Episodes that hide one write from all but the journals which a rule of `zephyr.tracking` relies on.

Random faults seldom do that. In each episode, a client reads a key, and a write of it reaches a *first* and a *second*
owner, but not the third. Neither of the two is the client's node.

    straddle        the read comes after the first owner has the write, and asks the other two
    falls silent    so it does, and the second owner's journal falls silent just before it gets the write
    was silent      so it does, and that journal has been given up before the read
    slow answers    the owners answer the read before the write, and their journals overtake those answers
    deaf            the read is long over, and both journals fall silent just before the write
"""

import random
from collections.abc import Callable
from functools import partial
from math import inf
from typing import Final, Literal, TypeAlias

import msgpack

from zephyr.chaos.checks.history import Run
from zephyr.chaos.checks.near_caches import TOLD_WITHIN_S
from zephyr.chaos.sim.judges.recorded import RecordedSimulation
from zephyr.chaos.sim.world.simulator import SimulatedNode
from zephyr.config import Settings
from zephyr.protocol.events import SendPeer
from zephyr.protocol.model import NodeId
from zephyr.protocol.operations.message import Answer
from zephyr.protocol.peer import Operation
from zephyr.ring.slots import key_slot
from zephyr.tracking.feeds import SILENCE_S

EPISODES: Final = ("straddle", "falls silent", "was silent", "slow answers", "deaf")
HIDDEN_S: Final = 2 * TOLD_WITHIN_S
SLOW_S: Final = 0.9
SOON_S: Final = 0.2
JOURNAL: Final = b""
"""It stands for the questions about a journal, in place of a key."""
Direction: TypeAlias = Literal["calls", "answers"]


def _is_about(key: bytes, effect: SendPeer) -> bool:
    """Hints and repairs have their keys in nested lists."""
    return effect.operation == Operation.CHANGES if key == JOURNAL else key in msgpack.packb(effect.arguments)


class SlowLinks(RecordedSimulation):
    """It can also delay or lose what two nodes exchange about one key, or about a journal."""

    def __init__(self, seed: int, *, settings: Settings, run: Run, keys: list[str]) -> None:
        super().__init__(seed, settings=settings, run=run, keys=keys)
        self._delays: dict[tuple[NodeId, NodeId, Direction], list[tuple[bytes, float, float]]] = {}

    def hinder(self, caller: NodeId, callee: NodeId, key: bytes, delay_s: float, what: Direction = "calls") -> None:
        """Delay them for `HIDDEN_S`. An infinite delay loses them."""
        self._delays.setdefault((caller, callee, what), []).append((key, delay_s, self.now_s + HIDDEN_S))
        self.fault("one-way", (caller, callee), self.now_s, self.now_s + HIDDEN_S)
        self.record(caller, f"{what} about {key or 'the journal'!r} at {callee} take {delay_s} s")

    def _pass_on(self, caller: SimulatedNode, effect: SendPeer, what: Direction, step: Callable[[], None]) -> None:
        for key, delay_s, until_s in self._delays.get((caller.host, effect.node_id, what), []):
            if self.now_s < until_s and _is_about(key, effect):
                if delay_s < inf:
                    self.at(self.now_s + delay_s, step)
                return
        step()

    def _send(self, caller: SimulatedNode, effect: SendPeer) -> None:
        self._pass_on(caller, effect, "calls", partial(super()._send, caller, effect))

    def _answer(self, caller: SimulatedNode, effect: SendPeer, reply: Answer) -> None:
        self._pass_on(caller, effect, "answers", partial(super()._answer, caller, effect, reply))


def hide_write(
    simulation: SlowLinks, rng: random.Random, own: NodeId, key: bytes,
    *, episode: str, read: Callable[[], None], write_at: Callable[[NodeId], None],
) -> None:  # fmt: skip
    """Begin an episode for a client of the node `own`, if the key has enough owners."""
    owners = simulation.node(own).ring.owners(key_slot(key))
    others = [owner for owner in owners if owner != own and simulation.is_running(owner)]
    if len(owners) < 3 or len(others) < 2:
        return
    first, second = rng.sample(others, 2)
    third = next(owner for owner in owners if owner not in (first, second))
    simulation.record("plan", f"{episode} of {key!r}")
    write_s = SILENCE_S + 3 * SOON_S if episode in ("was silent", "deaf") else SOON_S

    def after(wait_s: float, step: Callable[[], None]) -> None:
        simulation.at(simulation.now_s + wait_s, step)

    def silence(wait_s: float, owner: NodeId) -> None:
        after(wait_s, partial(simulation.hinder, own, owner, JOURNAL, inf))

    for owner in (first, second):
        after(write_s, partial(simulation.hinder, owner, third, key, inf))
    after(write_s, partial(write_at, first))
    if episode == "slow answers":
        for owner in others:
            simulation.hinder(own, owner, key, SLOW_S, "answers")
        read()
    elif episode == "deaf":
        read()
        silence(write_s - SOON_S, first)
        silence(write_s - SOON_S, second)
    else:
        simulation.hinder(first, second, key, SLOW_S)
        simulation.hinder(own, first, key, inf)
        after(write_s + SOON_S, read)
        if episode != "straddle":
            silence(0.0 if episode == "was silent" else write_s + SLOW_S - SOON_S / 2, second)
