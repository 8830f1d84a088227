"""Client libraries through every kind of change of one cluster: the parts that the failover tests share.

A client is named `LIBRARY/WAY` or `LIBRARY/WAY/VARIANT`. Each language has an *application*, which gets its `PLAN` in
the environment, and commands on stdin:

    start CLIENT ADDRESS...    create the client, and increment counters in turn with it, in a few lanes
    scan CLIENT                count the pages with it

Every result is a line on stdout: the client, the lane or `scan`, and a number or `failed`. An application never
repeats a step; only its library may.

Each change strikes the nodes in turn, so that it meets every client, wherever that is connected.
"""

import asyncio
import contextlib
import itertools
import json
import math
import os
import re
import socket
import subprocess
import sys
from collections import defaultdict
from pathlib import Path

import pytest
import redis

from tests.support.waiting import WAIT_MAX_S, until
from tools.releases import ROOT
from zephyr.chaos.drivers.namespaces import Network, ReachableEtcd, can_make_networks
from zephyr.chaos.drivers.processes import namespaced
from zephyr.local.cluster import LocalCluster
from zephyr.local.etcd import free_port
from zephyr.system.children import die_with_parent

PROGRAMS = Path(__file__).parents[2] / "redis_clients"
REDIS_PORT, CLUSTER_PORT = 6379, 7379
PAGES = 300
LANES = 2
COUNTERS = 15
"""Counters of a lane. A client is served once it has incremented all of them in a row, and so used every node."""


class FailoverDeployment:
    """Up to four nodes in a network of their own, HAProxy, and the applications."""

    def __init__(self, folder, network, cluster, stack, *, ports, pause_ms):
        self.folder, self.network, self.cluster, self.stack = folder, network, cluster, stack
        self.ports = {"--redis": REDIS_PORT, "--redis-cluster-port": CLUSTER_PORT, **ports}
        self.plan = json.dumps({"lanes": LANES, "counters": COUNTERS, "pause_ms": pause_ms})
        self.nodes = cluster.nodes
        self.applications = {}
        """Library -> its application."""
        self.clients = {}
        """Client that is checked -> its application."""
        self.results = defaultdict(list)
        """(client, lane or scan) -> its results."""
        self.problems = []
        self.waits_s = {}
        """Client -> its longest wait until it was served."""

    async def start(self, *numbers, flags=()):
        for number in numbers:
            ports = [f"{flag}={self.network.host(number)}:{port}" for flag, port in self.ports.items()]
            self.cluster.start(self.nodes[number], *ports, *flags)
        await self.settle()

    async def settle(self):
        await self.cluster.wait_rings([node.id for node in self.cluster.running], WAIT_MAX_S)
        await self.cluster.wait_ready(*self.cluster.running)

    async def stop(self, number):
        assert await asyncio.to_thread(self.nodes[number].terminate) == 0

    def state_folder(self, number):
        return "--state-dir", str(self.folder / f"state-{number}")

    def addresses(self, port):
        """Return what a client is given: the first three nodes."""
        return [f"{self.network.host(number)}:{port}" for number in range(3)]

    async def proxy(self, port):
        """Run the Redis part of the example of HAProxy before a port of all nodes. Return its address."""
        front = free_port()
        address, config = f"127.0.0.1:{front}", self.folder / f"haproxy-{front}.cfg"
        example = (ROOT / "deploy/proxies/haproxy.cfg").read_text()
        text = example[: example.index("frontend ")] + example[example.index("listen redis") :]
        text = re.sub(r" +server n.*\n", "", re.sub(r"bind \S+", f"bind {address}", text))
        servers = [f"    server n{at} {self.network.host(at)}:{port} port 8080\n" for at in range(len(self.nodes))]
        config.write_text(text + "".join(servers))
        await self.run("haproxy", "-db", "-f", config)
        await until(lambda: is_listening(front))
        return address

    async def run_applications(self):
        """Run those in Python, Node.js and Go."""
        program = self.folder / "go"
        build = ("go", "build", "-gcflags=github.com/...=-N -l -dwarf=false", "-o", program, "./application")
        await asyncio.to_thread(subprocess.run, build, cwd=PROGRAMS / "go", check=True)
        self.applications["redis-py"] = await self.run(sys.executable, PROGRAMS / "application.py")
        self.applications["ioredis"] = await self.run("node", PROGRAMS / "node/application.js")
        self.applications["node-redis"] = self.applications["ioredis"]
        self.applications["go-redis"] = await self.run(program)

    def add(self, client, addresses):
        self.clients[client] = self.applications[client.partition("/")[0]]
        self.clients[client].stdin.write(f"start {client} {' '.join(addresses)}\n".encode())

    async def run(self, *command):
        process = await asyncio.create_subprocess_exec(
            *command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=os.environ | {"PLAN": self.plan},
            preexec_fn=die_with_parent,
        )  # fmt: skip
        self.stack.push_async_callback(asyncio.gather, asyncio.create_task(self._read(process)))
        self.stack.callback(lambda: process.returncode is None and process.kill())
        return process

    async def _read(self, process):
        async for line in process.stdout:
            client, task, result = line.decode().strip().split(" ", 2)
            self.results[client, task].append(result)
        process.stdin.close()
        await process.wait()

    async def check(self, moment):
        """Note each client that is not served again, or whose scan succeeds without listing every page."""
        await asyncio.gather(*(self._check(moment, client) for client in self.clients))

    async def _check(self, moment, client):
        lanes, scans = [self.results[client, str(lane)] for lane in range(LANES)], self.results[client, "scan"]
        starts = [len(lane) for lane in lanes]

        def is_served():
            fresh = [lane[start:][-COUNTERS:] for lane, start in zip(lanes, starts, strict=True)]
            return all(sum(map(str.isdigit, results)) == COUNTERS for results in fresh)

        async def has_scanned():
            scans.clear()
            self.clients[client].stdin.write(f"scan {client}\n".encode())
            await until(lambda: scans)
            return scans[0].isdigit()

        try:
            self.waits_s[client] = max(self.waits_s.get(client, 0), await until(is_served))
            await until(has_scanned)
        except AssertionError:
            del self.clients[client]
            self.problems.append(f"{client} is not served {moment}: {[lane[-1:] for lane in (*lanes, scans)]}")
        else:
            if scans != [str(PAGES)]:
                self.problems.append(f"{client} scans {scans[0]} of {PAGES} pages {moment}")

    def lengths(self):
        return {
            lane: len(results)
            for lane, results in self.results.items()
            if lane[1] != "scan" and lane[0] in self.clients
        }

    def miscounts(self, starts):
        """Describe each counter that has since grown by more than its steps, or not by a step that succeeded."""
        for lane, start in starts.items():
            results, known = self.results[lane], {}
            for step in range(max(0, start - COUNTERS), len(results)):
                if results[step].isdigit():
                    count, (earlier, before) = int(results[step]), known.get(step % COUNTERS, (step, 0))
                    if step >= start and earlier < step and not 1 <= count - before <= (step - earlier) // COUNTERS:
                        yield f"{lane[0]} counted from {before} to {count} in {(step - earlier) // COUNTERS} steps"
                    known[step % COUNTERS] = step, count

    def outages(self, starts, steps_max):
        """Describe each lane that has since failed more than so many steps in a row."""
        for lane, start in starts.items():
            for is_served, run in itertools.groupby(self.results[lane][start:], str.isdigit):
                if not is_served and len(steps := [*run]) > steps_max:
                    yield f"{lane[0]} lost {len(steps)} steps in a row ({steps[-1]})"

    def failures(self, starts):
        steps = [(lane[0], result) for lane, start in starts.items() for result in self.results[lane][start:]]
        return [step for step in steps if not step[1].isdigit()]


def is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


async def kills(site):
    for number in range(3):
        site.nodes[number].kill()
        await site.check(f"after a kill of node {number + 1}")
        await site.start(number)


async def cut_off_nodes(site):
    for number in range(3):
        site.network.part([number], {0, 1, 2} - {number})
        site.network.cut_from_here(number, site.cluster.etcd.port)
        await site.check(f"while node {number + 1} is cut off")
        site.network.heal()
        await site.settle()


async def rolling_restart(site):
    """The nodes hand their data off, and come back with a state folder."""
    for number in range(3):
        await site.stop(number)
        await site.start(number, flags=site.state_folder(number))


async def rolling_restart_in_place(site):
    """They keep their places in the ring, and come back without the folder."""
    for number in range(3):
        await site.stop(number)
        await site.check(f"while node {number + 1} restarts")
        await site.start(number)


async def scale_down(site):
    """The third node has restarted last, so clients with one connection are at the first two."""
    await site.start(3)
    await site.check("after a fourth node has joined")
    for number in range(2):
        await site.stop(number)
        await site.settle()


CHANGES = [
    (kills, "unplanned"),
    (cut_off_nodes, "unplanned"),
    (rolling_restart, "planned"),
    (rolling_restart_in_place, "planned"),
    (scale_down, "planned"),
]


@contextlib.asynccontextmanager
async def open_site(folder, *flags, pause_ms, ports=None):
    """Yield a site with three nodes and the pages. `ports` are further listeners of each node, by their flag."""
    if not can_make_networks():
        pytest.skip("NETWORK NAMESPACES NEED root, iproute2, iptables and sysctl: this test did not run")
    async with contextlib.AsyncExitStack() as stack:
        network = stack.enter_context(Network(4))
        nodes = [namespaced(network, number, folder) for number in range(4)]
        cluster = LocalCluster(nodes, "--shutdown-delay", "2s", *flags, etcd=ReachableEtcd(network))
        stack.push_async_callback(cluster.close)
        await cluster.start_etcd()
        site = FailoverDeployment(folder, network, cluster, stack, ports=ports or {}, pause_ms=pause_ms)
        await site.start(0, 1, 2)
        with redis.Redis(network.host(2), REDIS_PORT) as client:
            client.mset({f"page:{number}": number for number in range(PAGES)})
        await site.run_applications()
        yield site


async def follow(site, changes, figure, outage_steps_max=math.inf):
    """Take the clients through the changes. Return the problems, one a line. Only planned changes bound outages."""
    await site.check("at the start")
    for change, kind in changes:
        starts = site.lengths()
        site.waits_s.clear()
        await change(site)
        await site.check(f"after the {change.__name__}")
        slowest = max(site.waits_s, key=site.waits_s.get, default=None)
        figure(f"{change.__name__}, longest wait ({slowest})", site.waits_s.get(slowest, 0))
        figure(f"{change.__name__}, failed steps", len(site.failures(starts)), "")
        if kind == "planned":
            texts = [*site.miscounts(starts), *site.outages(starts, outage_steps_max)]
            site.problems += [f"{text} during the {change.__name__}" for text in texts]
    return "\n".join(site.problems)
