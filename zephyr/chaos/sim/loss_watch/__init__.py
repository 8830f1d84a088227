"""Watches a simulation, and judges its lost and stale keys, and its reports, by `zephyr.chaos.checks.excuses`.

Start with `watch`.

- `watch`: follows the ring and the processes, and answers for the whole package.
- `lives`: what has become of each process, and so why its copies have gone.
- `copies`: which nodes have a write, and the cause of each copy that is missing.
- `sync_state`: which owners of a slot are trusted, and so who decides it after a loss.
- `concurrent_clusters`: clusters that are founded beside or after another.
- `reports`: the slots that the cluster must report, and those that it may.
"""

from zephyr.chaos.sim.loss_watch.reports import SPREAD_S
from zephyr.chaos.sim.loss_watch.watch import LossWatch

__all__ = ["SPREAD_S", "LossWatch"]
