"""Import paths of earlier releases.

`SUCCESSORS` lists, for a module of a release, the modules that have its names today. Importing a module that is gone
gives its first successor. A name that a listed module lacks is looked up in its successors, when it is first used.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from importlib import import_module
from importlib.machinery import EXTENSION_SUFFIXES, ExtensionFileLoader, ModuleSpec, PathFinder
from importlib.util import find_spec
from types import CodeType, ModuleType
from typing import Any

PREFIX = "zephyr."
SUCCESSORS: dict[str, tuple[str, ...]] = {
    "address_settings": ("text.address_settings",),
    "addresses": ("system.addresses",),
    "api.admission": ("api.reservation",),
    "api.assets": ("api.admin.assets",),
    "api.batch": ("api.http.batch", "api.errors"),
    "api.cache_control": ("api.http.cache_control",),
    "api.conditions": ("api.http.conditions",),
    "api.connection": ("api.client_socket", "api.http.connection", "api.listener"),
    "api.contract": (
        "api.errors", "api.limits", "api.http.headers", "api.http.parameters", "api.http.requests",
        "api.http.responses", "api.http.targets",
    ),
    "api.debug": ("api.admin.debug",),
    "api.events": ("api.admin.events",),
    "api.gather": ("api.admin.gather",),
    "api.health": ("api.admin.health",),
    "api.http": ("api.server", "api.http.connection", "api.http.exchanges", "api.listener"),
    "api.http.server": ("api.server",),
    "api.openapi": ("api.http.openapi",),
    "api.pages": ("api.admin.pages",),
    "api.parser": ("api.http.parser",),
    "api.resp.accounts": ("api.resp.run.accounts",),
    "api.resp.announcement": ("api.resp.run.announcement",),
    "api.resp.clearing": ("api.resp.run._split_scripts",),
    "api.resp.clients": ("api.resp.commands.clients",),
    "api.resp.cluster": ("api.resp.commands.cluster",),
    "api.resp.copying": ("api.resp.commands.copying",),
    "api.resp.databases": ("api.resp.commands.databases",),
    "api.resp.encoding": ("api.resp.wire.encoding",),
    "api.resp.handshake": ("api.resp.commands.handshake",),
    "api.resp.info": ("api.resp.commands.info",),
    "api.resp.many_keys": ("api.resp.run._gathering", "api.resp.run._results", "api.resp.run.work"),
    "api.resp.mass_deletion": ("api.resp.run.work",),
    "api.resp.masters": ("api.resp.cluster.masters",),
    "api.resp.monitor": ("api.resp.commands.monitor",),
    "api.resp.objects": ("api.resp.commands.objects",),
    "api.resp.packed_keys": ("api.resp.wire.packed_keys",),
    "api.resp.parser": ("api.resp.wire.parser",),
    "api.resp.parts": ("api.resp.run.parts",),
    "api.resp.pipeline": ("api.resp.run.pipeline",),
    "api.resp.publishing": ("api.resp.run.publishing",),
    "api.resp.pushes": ("api.resp.wire.pushes",),
    "api.resp.redirects": ("api.resp.run.redirects", "api.resp.cluster.topology"),
    "api.resp.run.clearing": ("api.resp.run._split_scripts",),
    "api.resp.run.execution": ("api.resp.run._gathering",),
    "api.resp.run.many_keys": ("api.resp.run._gathering", "api.resp.run._results", "api.resp.run.plan"),
    "api.resp.run.mass_deletion": ("api.resp.run.work",),
    "api.resp.run.removing": ("api.resp.run._split_scripts", "redis._lua.kinds"),
    "api.resp.run.stepping": ("api.resp.run._split_scripts",),
    "api.resp.scripts": ("api.resp.commands.scripts",),
    "api.resp.sentinel": ("api.resp.commands.sentinel",),
    "api.resp.slot_map": ("api.resp.cluster.slot_map",),
    "api.resp.slowlog": ("api.resp.commands.slowlog",),
    "api.resp.subscriptions": ("api.resp.commands.subscriptions",),
    "api.resp.table": ("api.resp.run.table",),
    "api.resp.topology": ("api.resp.cluster.topology",),
    "api.resp.transactions": ("api.resp.run.transactions",),
    "api.resp.window": ("api.resp.run.window",),
    "api.response": ("api.http.response",),
    "api.scan": ("api.http.scan",),
    "chaos.bulk_client": ("chaos.sim.bulk_client",),
    "chaos.checkers": ("chaos.checks.checkers",),
    "chaos.claims_scenarios": ("chaos.sim.claims_scenarios",),
    "chaos.cluster_scenarios": ("chaos.sim.cluster_scenarios",),
    "chaos.convergence": ("chaos.live.convergence",),
    "chaos.etcd_model": ("chaos.sim.etcd_model",),
    "chaos.faults": ("chaos.sim.faults",),
    "chaos.gossip_scenarios": ("chaos.sim.gossip_scenarios",),
    "chaos.gossip_world": ("chaos.sim.gossip_world",),
    "chaos.history": ("chaos.checks.history",),
    "chaos.load": ("chaos.live.load", "client.asynchronous"),
    "chaos.network": ("chaos.sim.network", "chaos.sim.sockets"),
    "chaos.recorded": ("chaos.sim.recorded",),
    "chaos.repeat": ("chaos.live.repeat",),
    "chaos.sim.network": ("chaos.sim.sockets",),
    "chaos.sim.simulator": ("chaos.sim.network",),
    "chaos.simulator": ("chaos.sim.simulator", "chaos.sim.network"),
    "chaos.watch": ("chaos.live.watch",),
    "chaos.zones": ("chaos.checks.atomicity",),
    "cli.client": ("cli.members", "cli.ring", "client.messages", "client.blocking"),
    "cli.settings": ("cli.settings_file",),
    "clock": ("system.clock",),
    "cluster": ("membership.cluster",),
    "container": ("system.cgroup",),
    "demo": ("local.demo",),
    "doctor": ("runtime.doctor",),
    "etcd.embedded": ("local.etcd", "system.children"),
    "etcd.lease": ("etcd.duty", "etcd.session", "etcd.mirror"),
    "events": ("protocol.events",),
    "gossip.dns": ("system.dns",),
    "gossip.messages": ("protocol.gossip",),
    "gossip.news": ("gossip.broadcasts",),
    "gossip.swim": ("gossip.local", "gossip.pings", "gossip.probes", "gossip.verdicts", "gossip.push_pull"),
    "gossip.udp": ("gossip.transport", "gossip.endpoint", "gossip.names", "gossip.streams"),
    "gossip.wire": ("gossip.envelope", "gossip.codec", "gossip.replay", "protocol.keyring", "protocol.gossip"),
    "limits": ("protocol.limits",),
    "log": ("telemetry.log",),
    "machine": ("runtime.supervisor",),
    "membership.record": ("ring.record",),
    "metrics": ("telemetry.metrics",),
    "model": ("protocol.model",),
    "node": ("node.node", "node.timeline", "node.expiry", "node.shutdown"),
    "pauses": ("system.pauses",),
    "peer.connection": ("peer.host", "peer.served"),
    "peer.short_frames": ("compat.wire.short_frames",),
    "peer.wire": ("protocol.peer", "protocol.frames"),
    "policy": ("membership.policy",),
    "process": ("local.process",),
    "protocol._accounts": ("resources.limits",),
    "protocol._ledger": ("resources.ledger", "resources.policy", "resources.request_policy"),
    "protocol.peer": ("protocol.frames",),
    "readers": ("text.readers",),
    "readiness": ("node.readiness",),
    "redact": ("text.redact",),
    "redis.collection": ("redis._types.collection",),
    "redis.combining": ("redis._types.combining",),
    "redis.hashes": ("redis._types.hashes",),
    "redis.interpreter": ("redis._lua.interpreter",),
    "redis.kinds": ("redis._types.kinds",),
    "redis.large": ("redis._types.large",),
    "redis.lists": ("redis._types.lists",),
    "redis.members": ("redis._types.members",),
    "redis.packed": ("redis._types.packed",),
    "redis.pruning": ("redis._types.pruning",),
    "redis.reply_room": ("compat.wire._update_texts",),
    "redis.scans": ("redis._types.scans",),
    "redis.score_ranges": ("redis._types.score_ranges",),
    "redis.script_advice": ("redis._lua.advice",),
    "redis.script_values": ("redis._lua.values",),
    "redis.script_ways": ("redis._lua.kinds",),
    "redis.scripts": ("redis._lua.scripts",),
    "redis.sets": ("redis._types.sets",),
    "redis.sorted_sets": ("redis._types.sorted_sets",),
    "redis.strings": ("redis._types.strings",),
    "replication.catch_up": ("replication.repair.rebalancing",),
    "replication.clock_probe": ("compat.wire.clock_probe", "replication.flush_versions"),
    "replication.compare": ("replication.repair.anti_entropy",),
    "replication.coordinator": ("replication.jobs", "compat.node"),
    "replication.departed": ("replication.repair.departed",),
    "replication.fast_path": ("replication.jobs",),
    "replication.frames": ("replication.batches",),
    "replication.hints": ("replication.repair.hints",),
    "replication.large.catch_up": ("replication.large.fetcher",),
    "replication.latency": ("replication.routes",),
    "replication.leftovers": ("replication.repair.departed",),
    "replication.level": ("replication.repair.rebalancing",),
    "replication.repair.catch_up": ("replication.repair.rebalancing",),
    "replication.repair.census": ("replication.repair.retention.census",),
    "replication.repair.holders": ("replication.repair.retention.holders",),
    "replication.repair.slot_digests": ("compat.wire.slot_digests",),
    "replication.repair.slot_pages": ("compat.wire.slot_pages", "replication.repair.pairs"),
    "replication.repair.transfer": ("replication.repair.pairs", "compat.wire.slot_pages"),
    "replication.repair.use_reports": ("replication.repair.retention.use_reports",),
    "replication.replica": ("protocol.operations",),
    "replication.requests": ("replication.jobs", "replication.updates.rounds", "protocol.model", "compat.node"),
    "replication.slicing": ("resources.scheduler",),
    "replication.survey": ("replication.scan", "replication.explain"),
    "replication.transfer": ("replication.repair.transfer", "replication.repair.pairs", "compat.wire.slot_pages"),
    "replication.updates": (
        "updates.updater", "updates.http", "replication.updates.rounds", "updates.codec", "protocol.operations",
    ),
    "replication.updates.apply": ("updates.updater", "updates.http"),
    "replication.updates.budget": ("resources.scheduler", "replication.updates._waits"),
    "replication.updates.codec": ("updates.codec",),
    "replication.updates.frozen": ("replication.updates._proposal",),
    "replication.updates.rounds": ("replication.updates._states",),
    "replication.writes": ("replication.plain_writes", "store.record"),
    "request_counts": ("telemetry.request_counts",),
    "runtime": ("runtime.runtime", "runtime.cluster_keys", "runtime.tuning", "runtime.faults"),
    "signals": ("system.signals",),
    "store._scheduler": ("resources.scheduler",),
    "store.deadlines": ("store.expiries",),
    "store.slices": ("resources.slices",),
    "store.store": ("store.values", "store.tombstones", "store.memory", "store.ghosts", "store.flush_marks"),
    "tasks": ("system.tasks",),
    "tracing": ("telemetry.tracing",),
    "wire": ("protocol.member",),
}  # fmt: skip


def _forward_missing_names(module: ModuleType, successors: Sequence[str]) -> None:
    def find(name: str) -> Any:
        # `from package import submodule` asks for an attribute first, and must not import the successors.
        is_submodule = "__path__" in vars(module) and PathFinder.find_spec(name, module.__path__)
        if not name.startswith("_") and not is_submodule:
            for successor in successors:
                names = vars(import_module(PREFIX + successor))
                if name in names:
                    return names[name]
        raise AttributeError(f"module {module.__name__!r} has no attribute {name!r}")

    vars(module)["__getattr__"] = find


def _is_compiled(module: ModuleType) -> bool:
    return str(vars(module).get("__file__")).endswith(tuple(EXTENSION_SUFFIXES))


class _MovedLoader:
    """Loads the successor of a module that is gone."""

    def __init__(self, successors: Sequence[str]) -> None:
        self._successors = successors

    def create_module(self, _spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        sys.modules[module.__name__] = successor = import_module(PREFIX + self._successors[0])
        _forward_missing_names(successor, self._successors[1:])

    def get_code(self, _name: str) -> CodeType:
        """Return the code that `python -m` runs."""
        spec: Any = find_spec(PREFIX + self._successors[0])
        code: CodeType = spec.loader.get_code(spec.name)
        return code


class _SplitLoader:
    """Loads a module that still exists, but has lost names to others, or that is compiled and may import such a one."""

    def __init__(self, loader: Any, successors: Sequence[str]) -> None:
        self._loader = loader
        self._successors = successors

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loader, name)

    def exec_module(self, module: ModuleType) -> None:
        self._loader.exec_module(module)
        if self._successors:
            _forward_missing_names(module, self._successors)
        # Compiled modules import each other without asking any finder.
        for name, successors in SUCCESSORS.items():
            other = sys.modules.get(PREFIX + name)
            if other is not None and other.__name__ == PREFIX + name and _is_compiled(other):
                _forward_missing_names(other, successors)


class _Finder:
    def find_spec(self, name: str, path: Sequence[str] | None, _target: object = None) -> ModuleSpec | None:
        if not name.startswith(PREFIX):
            return None
        successors = SUCCESSORS.get(name.removeprefix(PREFIX), ())
        spec = PathFinder.find_spec(name, path) or ModuleSpec(name, None, origin=name)
        if not successors and not isinstance(spec.loader, ExtensionFileLoader):
            return None
        loader: Any = _MovedLoader(successors) if spec.loader is None else _SplitLoader(spec.loader, successors)
        spec.loader = loader
        return spec


def install() -> None:
    """Make the old import paths work in this process."""
    sys.meta_path.insert(0, _Finder())
