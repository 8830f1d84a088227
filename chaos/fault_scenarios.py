"""The catalogue of faults for `zephyr chaos run`. Each scenario is a function over an episode, for all drivers.

A scenario decides which steps come in which order. The driver executes them, and the episode measures the effect.
In Jepsen's terms, a scenario is a nemesis. `zephyr chaos list` shows the catalogue.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import NamedTuple

from zephyr.chaos.drivers import Fault
from zephyr.chaos.episode import Episode


class Scenario(NamedTuple):
    """A fault to cause in a cluster, with any driver that supports what it needs."""

    name: str
    summary: str
    needs: frozenset[Fault]
    play: Callable[[Episode], Awaitable[None]]
    hold_s: float = 0.0
    """Shortest duration of the fault unless the user sets another one."""
    is_etcds: bool = False
    """Whether the fault hits etcd instead of a node."""


async def kill_one(episode: Episode) -> None:
    """Kill a node. Start it again when the others have removed it from the ring."""
    await episode.inject(episode.driver.kill(episode.victim))
    await episode.until_gone()
    await episode.undo(episode.driver.restart(episode.victim))


async def pause_one(episode: Episode) -> None:
    """Pause a node. Resume it when the others have removed it from the ring."""
    await episode.inject(episode.driver.stop(episode.victim))
    await episode.until_gone()
    await episode.undo(episode.driver.resume(episode.victim))


async def disconnect_one(episode: Episode) -> None:
    """Cut a node off. Reconnect it when the others have removed it from the ring."""
    await episode.inject(episode.driver.disconnect(episode.victim))
    await episode.until_gone()
    await episode.undo(episode.driver.heal())


async def kill_etcd(episode: Episode) -> None:
    """Kill etcd. Start it again some time after all nodes have noticed."""
    await episode.inject(episode.driver.kill_etcd())
    await episode.until_known()
    await episode.undo(episode.driver.restart_etcd())


async def wipe_etcd(episode: Episode) -> None:
    """Kill etcd, and start it again at once without its data. Nodes may or may not notice its absence."""
    await episode.inject(episode.driver.wipe_etcd())
    await episode.undo(episode.driver.restart_etcd(), is_new_etcd=True)


SCENARIOS = {
    scenario.name: scenario
    for scenario in (
        Scenario("kill-one", "kill a node with kill -9; start it again when it has left every ring",
                 frozenset({Fault.KILL}), kill_one),
        Scenario("pause-one", "pause a node with SIGSTOP; resume it when it has left every ring",
                 frozenset({Fault.STOP}), pause_one),
        Scenario("disconnect-one", "cut a node off from all others and from etcd until it has left their rings",
                 frozenset({Fault.DISCONNECT}), disconnect_one),
        Scenario("kill-etcd", "kill etcd with kill -9; start it again 10 s later with its data",
                 frozenset({Fault.KILL_ETCD}), kill_etcd, hold_s=10.0, is_etcds=True),
        Scenario("wipe-etcd", "kill etcd with kill -9; start it again at once without its data",
                 frozenset({Fault.WIPE_ETCD}), wipe_etcd, is_etcds=True),
    )
}  # fmt: skip
