"""A demonstration cluster on this machine, and a tour that kills a node with `kill -9`.

The nodes and etcd are real processes. The demonstration is an ordinary client of theirs: it uses only their HTTP API
and the state of their processes. It stops all its child processes before it exits, also after an error or a signal.
"""

import asyncio
import contextlib
import errno
import math
import random
import secrets
import shlex
import shutil
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterator, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import quote

from zephyr.client import AsyncClient, ClientError
from zephyr.errors import ZephyrError
from zephyr.local.cluster import START_MAX_S, LocalCluster
from zephyr.local.etcd import EmbeddedEtcd, find_etcd, free_port
from zephyr.local.increments import IncrementCheck, Reply, increment
from zephyr.local.polling import NotReachedError
from zephyr.local.process import NodeProcess
from zephyr.system.addresses import open_socket
from zephyr.system.cgroup import default_memory_bytes
from zephyr.text.address_settings import DEFAULT_PORTS, REDIS_LISTENERS, REDIS_PORT

PEER_PORT_OFFSET = -234
"""Added to a node's HTTP port: 8080 gives 7846."""
GOSSIP_PORT_OFFSET = -134
"""Added to a node's HTTP port: 8080 gives 7946."""
HEAL_MAX_S = 30.0
"""Longest wait until a killed node has left every ring: 10 s for its lease, and the rest for a busy machine."""
STOP_MAX_S = 5.0
"""Longest wait for nodes to leave after SIGTERM. Nodes that still run are then killed."""
SAVE_MAX_S = 600.0
"""Replaces `STOP_MAX_S` for nodes with state folders. They exit as soon as they have saved, or saving has stalled."""
TOUR_MAX_S = 180.0
"""Longest tour. A longer one has failed."""
WATCH_S = 0.2
KEYS = 1000
VALUE_BYTES_MAX = 1024
IN_FLIGHT_MAX = 32
"""Limit of parallel requests while all keys are written or read. It is enough to keep two cores busy."""
LOAD_TASKS = 4
LOAD_PAUSE_S = 0.01
"""Pause of a task between two requests. It makes a light load of a few hundred requests a second."""
LOAD_BEFORE_S = 0.5
"""The load begins so long before the kill, so that the victim holds counts and has requests under way."""
REQUEST_MAX_S = 5.0
"""Longest wait for a response. It is longer than a node's own deadline of 2 s."""

Show = Callable[[Sequence[str], Sequence[Sequence[Any]]], None]
"""Prints a table from its columns and its rows."""
Say = Callable[[str], None]
"""Prints a line about the progress."""


@dataclass(frozen=True, slots=True)
class DemoOptions:
    """Choices of the user: size, ports and duration of the cluster, and whether to play the tour."""

    nodes: int
    base_port: int
    cluster: str
    with_etcd: bool
    run_for_s: float | None
    seed: int | None
    tour: bool
    state_dir: str = ""
    """Absolute, because the command that restarts a node may run in any folder."""


@dataclass(slots=True)
class DemoReport:
    """Measured values in the order of the tour, and what failed."""

    measures: dict[str, Any] = field(default_factory=dict)
    failures: list[str] = field(default_factory=list)
    nodes: list[dict[str, Any]] = field(default_factory=list)
    interrupted: bool = False
    """Whether the user ended the run before the tour was complete."""

    def document(self) -> dict[str, Any]:
        """Return the report as values for JSON."""
        return {"nodes": self.nodes, "measures": self.measures, "failures": self.failures}

    def verdict(self) -> str:
        """Return the result of a tour in words."""
        if self.failures:
            return f"FAIL: {'; '.join(self.failures)}."
        found = self.measures
        if "killed" not in found:
            return f"PASS: all {found['keys']} keys were read back. No node was killed."
        failed = found["increments_refused"] + found["increments_unknown"]
        return (
            f"PASS: {found['killed']} was killed, left every ring after {found['out_of_every_ring_s']:.1f} s, and "
            f"joined again. None of {found['keys']} keys was lost, and none of {found['requests_meanwhile']} reads and "
            f"writes failed meanwhile. Of {found['increments']} increments, {failed or 'none'} failed, and none was "
            "lost or doubled."
        )


def run(plan: DemoOptions, show: Show, say: Say) -> DemoReport:
    """Start the cluster, play the tour or wait for Ctrl-C, and stop everything.

    On a machine without etcd, say so and run on gossip alone.

    Raises ZephyrError when the cluster cannot start, and KeyboardInterrupt when a signal came before the tour had
    ended. Everything is stopped in both cases.
    """
    check_ports(plan)
    if plan.with_etcd:
        try:
            find_etcd()
        except ZephyrError as missing:
            say(f"Running on gossip alone: {missing}")
            plan = replace(plan, with_etcd=False)
    report = asyncio.run(Demo(plan, show, say).run())
    if report.interrupted:
        raise KeyboardInterrupt
    return report


def addresses(plan: DemoOptions, number: int) -> tuple[str, str, str]:
    """Return the HTTP, peer and gossip addresses of node `number`, which counts from 1."""
    port = plan.base_port + number - 1
    return (f"127.0.0.1:{port}", f"127.0.0.1:{port + PEER_PORT_OFFSET}", f"127.0.0.1:{port + GOSSIP_PORT_OFFSET}")


def redis_address(plan: DemoOptions, number: int, usual_port: int = REDIS_PORT) -> str:
    """Return a node's Redis address: the usual port if it is free and the HTTP ports are the default, or else any."""
    if plan.base_port == DEFAULT_PORTS["http"]:
        with contextlib.suppress(OSError), open_socket(socket.SOCK_STREAM, "127.0.0.1", usual_port + number - 1):
            return f"127.0.0.1:{usual_port + number - 1}"
    planned = {address for other in range(1, plan.nodes + 1) for address in addresses(plan, other)}
    while (address := f"127.0.0.1:{free_port()}") in planned:
        pass
    return address


def check_ports(plan: DemoOptions) -> None:
    """Raise ZephyrError when ports are taken, with one line that names them all."""
    taken = []
    for number in range(1, plan.nodes + 1):
        for address, kind in zip(
            addresses(plan, number), (socket.SOCK_STREAM, socket.SOCK_STREAM, socket.SOCK_DGRAM), strict=True
        ):
            host, _, port = address.rpartition(":")
            try:
                open_socket(kind, host, int(port)).close()
            except OSError as error:
                if error.errno != errno.EADDRINUSE:
                    raise ZephyrError(f"{address} cannot be used: {error.strerror}") from None
                taken.append(address)
    if taken:
        raise ZephyrError(f"ports are taken: {', '.join(taken)}; choose another --base-port")


@contextlib.contextmanager
def _timeout_means(problem: str, waited_s: float) -> Iterator[None]:
    """Report a wait that has timed out in the words of the tour."""
    try:
        yield
    except NotReachedError:
        raise ZephyrError(f"{problem} after {waited_s:.0f} s") from None


class Demo:
    """Starts the demo cluster, plays the tour against it, and stops it."""

    def __init__(self, plan: DemoOptions, show: Show, say: Say) -> None:
        self.plan = plan
        self.show = show
        self.say = say
        self.seed = secrets.randbits(32) if plan.seed is None else plan.seed
        self.random = random.Random(self.seed)  # noqa: S311  # keys, values and choices of a demonstration
        self.report = DemoReport()
        self.directory = Path()
        self.cluster = LocalCluster([])
        self.clients: dict[str, AsyncClient] = {}
        self.written: dict[bytes, bytes] = {}

    @property
    def nodes(self) -> list[NodeProcess]:
        """The nodes of the cluster."""
        return self.cluster.nodes

    async def run(self) -> DemoReport:
        """Run from start to stop. Return the report, which has the failures."""
        self.directory = Path(tempfile.mkdtemp(prefix="zephyr-demo-"))
        kept = True
        interrupted = asyncio.Event()
        loop = asyncio.get_running_loop()
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            loop.add_signal_handler(number, interrupted.set)
        try:
            async with contextlib.AsyncExitStack() as stack:
                await self._until(interrupted, self._start(stack))
                if self.plan.tour and not interrupted.is_set():
                    await self._until(interrupted, self._play())
                self.report.interrupted = interrupted.is_set()
                if not self.report.failures:
                    await self._stay(interrupted)
                self.say("Stopping ...")
            kept = bool(self.report.failures)
        finally:
            if kept:
                shutil.rmtree(self.directory / "etcd" / "member", ignore_errors=True)
                self.say(f"Logs: {self.directory}")
            else:
                shutil.rmtree(self.directory, ignore_errors=True)
        return self.report

    async def _until(self, interrupted: asyncio.Event, work: Coroutine[Any, Any, None]) -> None:
        """Do the work until it is complete or the user interrupts it."""
        working = asyncio.create_task(work)
        waiting = asyncio.create_task(interrupted.wait())
        try:
            await asyncio.wait((working, waiting), return_when=asyncio.FIRST_COMPLETED)
        finally:
            waiting.cancel()
            if not working.done():
                working.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await working

    # --- start and stop -----------------------------------------------------------------------------------

    async def _start(self, stack: contextlib.AsyncExitStack) -> None:
        """Start etcd, then all nodes. The stack stops them in reverse order. Raises ZephyrError."""
        began_s = time.monotonic()
        plan = self.plan
        nodes = [
            NodeProcess(
                f"n{number}",
                *addresses(plan, number),
                log=self.directory / f"n{number}.log",
                redis=redis_address(plan, number),
                redis_cluster=redis_address(plan, number, REDIS_LISTENERS["redis_cluster_port"]),
                redis_sentinel=redis_address(plan, number, REDIS_LISTENERS["redis_sentinel_port"]),
            )
            for number in range(1, plan.nodes + 1)
        ]
        flags = ["--allowed-hosts", "localhost", "--memory", f"{default_memory_bytes(nodes=plan.nodes) >> 20}MiB"]
        flags += ["--state-dir", plan.state_dir] if plan.state_dir else []
        etcd = None
        if plan.with_etcd:
            (data := self.directory / "etcd").mkdir()
            etcd = EmbeddedEtcd(data=data)
            self.say("Starting etcd ...")
        self.cluster = LocalCluster(nodes, *flags, name=plan.cluster, etcd=etcd, request_max_s=REQUEST_MAX_S)
        stack.push_async_callback(self.cluster.close)
        try:
            await self.cluster.start_etcd()
        except ZephyrError as error:
            raise ZephyrError(f"{error} (the demo needs etcd 3.4.10 or later; --no-etcd runs without it)") from None
        stack.push_async_callback(self._stop)
        self.say(f"Starting {plan.nodes} nodes ...")
        self.cluster.start_all()
        for node in self.nodes:
            # Without retries, the tour counts every failure.
            client = AsyncClient(node.http, token="", timeout=REQUEST_MAX_S, retries=0, max_wait=0)
            self.clients[node.id] = await stack.enter_async_context(client)
        with _timeout_means("not all nodes were ready", START_MAX_S):
            await self.cluster.wait_formed()
        self.report.nodes = [
            {
                "id": node.id,
                "url": f"http://{node.http}",
                "pid": node.pid,
                "redis": f"redis://{node.redis}",
            }
            for node in self.nodes
        ]
        self.report.measures.update(
            nodes=plan.nodes, etcd="embedded" if plan.with_etcd else "none", seed=self.seed,
            ready_s=round(time.monotonic() - began_s, 2),
        )  # fmt: skip
        self.show(("id", "url", "pid"), [(node["id"], node["url"], node["pid"]) for node in self.report.nodes])
        self.say(f"Redis clients can use {', '.join(node['redis'] for node in self.report.nodes)}")
        sentinels = ", ".join(node.redis_sentinel for node in self.nodes)
        self.say(f"Cluster clients can start there too. The sentinels of mymaster are {sentinels}")
        self.say(f"The nodes' logs are in {self.directory}, until the demo stops")
        self.say(f"Watch the cluster at http://{self.nodes[0].http}/debug")

    async def _stop(self) -> None:
        """Send SIGTERM to the nodes, and kill those that still run after `STOP_MAX_S`."""
        running = self.cluster.running
        for node in running:
            assert node.process is not None
            node.process.terminate()
        deadline_s = time.monotonic() + (SAVE_MAX_S if self.plan.state_dir else STOP_MAX_S)
        for node in running:
            assert node.process is not None
            with contextlib.suppress(subprocess.TimeoutExpired):
                await asyncio.to_thread(node.process.wait, max(0.0, deadline_s - time.monotonic()))
            node.kill()

    async def _stay(self, interrupted: asyncio.Event) -> None:
        """Keep the cluster running until Ctrl-C or for `run_for_s`. After a tour, stop unless `run_for_s` is set."""
        if self.plan.run_for_s is None:
            if self.plan.tour or interrupted.is_set():
                return
            self.say("Running until Ctrl-C. Kill a node and watch the others, or use --once for a tour that does it.")
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(self._until(interrupted, self._report_exits()), self.plan.run_for_s)

    async def _report_exits(self) -> None:
        """Name each node that exits, with the command that starts it again."""
        while True:
            for node in self.nodes:
                if node.process is not None and node.ended:
                    code, node.process = node.process.returncode, None
                    how = f"was killed by signal {-code}" if code < 0 else f"has exited with code {code}"
                    self.say(f"{node.id} {how}. To start it again, run this in another terminal:")
                    self.say(f"  {shlex.join(node.command(*self.cluster.arguments))}")
            await asyncio.sleep(WATCH_S)

    # --- the tour -----------------------------------------------------------------------------------------

    async def _play(self) -> None:
        """Play the tour, and show what it measured. Failures go into the report."""
        try:
            async with asyncio.timeout(TOUR_MAX_S):
                await self._tour()
        except TimeoutError:
            self.report.failures.append(f"the tour took longer than {TOUR_MAX_S:.0f} s")
        except ZephyrError as error:
            self.report.failures.append(str(error))
        rows = list(self.report.measures.items())
        self.show(("measure", "value"), rows)
        for failure in self.report.failures:
            self.say(f"FAILED: {failure}")

    async def _tour(self) -> None:
        await self._write_and_read()
        if len(self.nodes) < 3:
            self.say("No node is killed, because two of three replicas must answer. Use at least three nodes for that.")
            return
        victim = self.random.choice(self.nodes)
        survivors = [node for node in self.nodes if node is not victim]
        # With a state folder, the counters of an earlier tour may still be there.
        increments = IncrementCheck(f"count-{secrets.token_hex(4)}-", partial(self._increment, survivors))
        await self._kill_under_load(victim, survivors, increments)
        await self._check_counts(increments)
        await self._read_back("after_the_kill", survivors)
        await self._restart(victim)

    async def _write_and_read(self) -> None:
        """Write every key through a random node, then read all keys through every node."""
        measures = self.report.measures
        while len(self.written) < KEYS:
            self.written[self._some_key(len(self.written))] = self.random.randbytes(
                self.random.randint(1, VALUE_BYTES_MAX)
            )
        self.say(f"Writing {KEYS} keys through random nodes ...")
        began_s = time.monotonic()
        writers = [self.random.choice(self.nodes) for _ in self.written]
        failed = await self._each(
            lambda pair: self._write(pair[0], *pair[1]), list(zip(writers, self.written.items(), strict=True))
        )
        measures.update(keys=KEYS, write_s=round(time.monotonic() - began_s, 2), writes_failed=failed)
        if failed:
            self.report.failures.append(f"{failed} of {KEYS} writes failed")
        self.say("Reading all keys through every node ...")
        await self._read_back("before_the_kill", self.nodes)

    def _some_key(self, number: int) -> bytes:
        """Return a readable key for odd numbers, and random bytes for even ones."""
        return f"key {number}".encode() if number % 2 else self.random.randbytes(self.random.randint(8, 64))

    async def _read_back(self, when: str, nodes: Sequence[NodeProcess]) -> None:
        """Read every key through each of these nodes. Count lost keys and failed reads."""
        lost: set[bytes] = set()

        async def read(pair: tuple[NodeProcess, bytes]) -> bool:
            node, key = pair
            status, value = await self._request(node, "GET", key)
            if status == 404 or (status == 200 and value != self.written[key]):
                lost.add(key)
            return status in (200, 404)

        began_s = time.monotonic()
        failed = await self._each(read, [(node, key) for node in nodes for key in self.written])
        reads = len(nodes) * len(self.written)
        self.report.measures.update(
            {
                f"reads_{when}": reads,
                f"reads_{when}_s": round(time.monotonic() - began_s, 2),
                f"reads_failed_{when}": failed,
                f"keys_lost_{when}": len(lost),
            }
        )
        if failed:
            self.report.failures.append(f"{failed} of {reads} reads {when.replace('_', ' ')} failed")
        if lost:
            self.report.failures.append(f"{len(lost)} of {KEYS} keys were lost {when.replace('_', ' ')}")

    async def _kill_under_load(
        self, victim: NodeProcess, survivors: Sequence[NodeProcess], increments: IncrementCheck
    ) -> None:
        """Kill a node under load, and wait until it has left the rings of the survivors."""
        measures = self.report.measures
        owners = sorted(node.id for node in survivors)
        self.say(f"Killing {victim.id} with kill -9 while the others serve ...")
        async with self._load(survivors, increments):
            await asyncio.sleep(LOAD_BEFORE_S)
            victim.kill()
            measures["killed"] = victim.id
            began_s = time.monotonic()
            measures["out_of_every_ring_s"] = None
            with _timeout_means(f"{victim.id} had not left every ring", HEAL_MAX_S):
                await self.cluster.wait_rings(owners, HEAL_MAX_S)
            measures["out_of_every_ring_s"] = round(time.monotonic() - began_s, 2)

    @contextlib.asynccontextmanager
    async def _load(self, nodes: Sequence[NodeProcess], increments: IncrementCheck) -> AsyncIterator[None]:
        """Send a light load in the background. Report the slowest request and the number of failed ones."""
        done = failed = 0
        slowest_s = 0.0
        keys = list(self.written)
        ended = asyncio.Event()

        async def serve() -> None:
            nonlocal done, failed, slowest_s
            while not ended.is_set():
                node, key = self.random.choice(nodes), self.random.choice(keys)
                began_s = time.monotonic()
                if self.random.randrange(2):
                    succeeded = await self._write(node, key, self.written[key])
                else:
                    succeeded = await self._request(node, "GET", key) == (200, self.written[key])
                slowest_s = max(slowest_s, time.monotonic() - began_s)
                done += 1
                failed += not succeeded
                await asyncio.sleep(LOAD_PAUSE_S)

        async def count() -> None:
            nonlocal slowest_s
            while not ended.is_set():
                began_s = time.monotonic()
                await increments.send_next()
                slowest_s = max(slowest_s, time.monotonic() - began_s)
                await asyncio.sleep(LOAD_PAUSE_S)

        tasks = [asyncio.create_task(work()) for work in (count, *[serve] * LOAD_TASKS)]
        try:
            yield
        finally:
            ended.set()
            await asyncio.gather(*tasks)
            self.report.measures.update(
                requests_meanwhile=done,
                requests_failed_meanwhile=failed,
                slowest_request_ms=math.ceil(slowest_s * 1000),
            )
            if failed:
                self.report.failures.append(f"{failed} of {done} requests failed while a node was killed")

    async def _check_counts(self, increments: IncrementCheck) -> None:
        counts = await increments.finish()
        self.report.measures.update(
            increments=counts.sent,
            increments_refused=counts.refused,
            increments_unknown=counts.unknown,
            increments_lost=counts.lost,
            increments_doubled=counts.doubled,
        )
        if failure := counts.failure():
            self.report.failures.append(failure)

    async def _restart(self, victim: NodeProcess) -> None:
        """Start the killed node again, and wait until it is ready and in every ring."""
        self.say(f"Starting {victim.id} again ...")
        began_s = time.monotonic()
        self.cluster.start(victim)
        self.report.measures["back_in_every_ring_s"] = None
        with _timeout_means(f"{victim.id} was not back in every ring", START_MAX_S):
            await self.cluster.wait_formed()
        self.report.measures["back_in_every_ring_s"] = round(time.monotonic() - began_s, 2)

    # --- asking nodes -------------------------------------------------------------------------------------

    async def _increment(self, nodes: Sequence[NodeProcess], key: str) -> Reply:
        return await increment(self.clients[self.random.choice(nodes).id], key, math.ceil(TOUR_MAX_S))

    async def _write(self, node: NodeProcess, key: bytes, value: bytes) -> bool:
        return (await self._request(node, "PUT", key, value))[0] in (201, 204)

    async def _request(
        self, node: NodeProcess, method: str, key: bytes, value: bytes | None = None
    ) -> tuple[int, bytes]:
        """Return status and body. The status is 0 when the node does not answer."""
        try:
            response = await self.clients[node.id].request(method, f"/kv/{quote(key, safe='')}", value)
        except ClientError as error:
            return error.status or 0, b""
        return response.status, response.body

    async def _each(self, do: Callable[[Any], Awaitable[bool]], items: Sequence[Any]) -> int:
        """Do something with every item, `IN_FLIGHT_MAX` at a time. Return how many items failed."""
        remaining = iter(items)
        failed = 0

        async def work() -> None:
            nonlocal failed
            for item in remaining:
                if not await do(item):
                    failed += 1

        async with asyncio.TaskGroup() as tasks:
            for _ in range(IN_FLIGHT_MAX):
                tasks.create_task(work())
        return failed
