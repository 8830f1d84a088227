"""Comparison with well-known programs: redis-server, and a handler over a map with Go's net/http.

Each of these programs runs on one core, the same one as the nodes in other rows. The load runs on the other core. A
ratio therefore shows the cost of an answer, and not the throughput of a machine with many cores.
"""

from __future__ import annotations

import csv
import functools
import shutil
import subprocess
import tempfile
from pathlib import Path

from bench.http import KEYS, LOCAL_LOAD_S, LOCAL_ROUNDS
from bench.keys import VALUE_BYTES, key_of
from bench.load import Keys, Load, Process, Server, cores, send, send_to_each, start
from bench.replication import CLIENTS, compared, three_copies
from bench.rows import Measured, NotMeasurableError, row
from zephyr.local.etcd import free_port

REDIS_REQUESTS = 100_000
"""Requests in each round. They use one or two seconds of one core."""


def _program(name: str, package: str) -> str:
    path = shutil.which(name)
    if path is None:
        raise NotMeasurableError(f"{name} is missing: apt-get install {package}")
    return path


@functools.cache
def _redis() -> Process:
    port = free_port()
    command = [_program("redis-server", "redis-server"), "--port", str(port), "--save", "", "--appendonly", "no"]
    process = Process("redis", command, core=cores()[0], port=port)
    process.wait()
    return process


def _load_redis(method: str) -> Load:
    """Send GETs or SETs as fast as redis answers, without pipelining.

    wrk loads nodes in the same way, with the same keys and values.
    """
    redis, operation = _redis(), {"GET": "get", "PUT": "set"}[method]
    command = ["taskset", "-c", str(cores()[1]), _program("redis-benchmark", "redis-tools"), "--csv"]
    command += ["-p", str(redis.port), "-t", operation, "-c", str(CLIENTS), "-n", str(REDIS_REQUESTS)]
    command += ["-d", str(VALUE_BYTES), "-r", str(KEYS)]
    before_s = redis.cpu_s()
    done = subprocess.run(command, check=True, capture_output=True, text=True)
    cpu_s = redis.cpu_s() - before_s
    [figures] = csv.DictReader(done.stdout.splitlines())
    return Load(float(figures["rps"]), cpu_s / REDIS_REQUESTS * 1e6, float(figures["p99_latency_ms"]), ())


def _against_redis(method: str) -> Measured:
    servers, keys = three_copies(), Keys([key_of(number) for number in range(KEYS)])
    _load_redis("PUT")
    ours, theirs = [], []
    for _ in range(LOCAL_ROUNDS):
        ours.append(send_to_each(servers, method, keys, duration_s=LOCAL_LOAD_S, connections=CLIENTS))
        theirs.append(_load_redis(method))
    return compared(ours, theirs)


@row("redis-get", "GET, three nodes on one core, N=3, R=2", baseline="one redis-server on that core", low=0.11)
def redis_get() -> Measured:
    """Compare quorum reads with redis, which has one copy and asks no other server."""
    return _against_redis("GET")


@row("redis-put", "PUT, three nodes on one core, N=3, W=2", baseline="one redis-server on that core", low=0.08)
def redis_put() -> Measured:
    """Compare writes of three copies with redis, which writes one."""
    return _against_redis("PUT")


@functools.cache
def _go() -> tuple[Server, Process]:
    """Start a single node, and a minimal handler in Go."""
    port = free_port()
    source = Path(__file__).with_name("bare.go")
    with tempfile.TemporaryDirectory(prefix="zephyr-bench-") as folder:
        program = f"{folder}/bare"
        command = [_program("go", "golang"), "build", "-o", program, str(source)]
        built = subprocess.run(command, capture_output=True, text=True, check=False)
        if built.returncode:
            raise NotMeasurableError(f"go build: {built.stderr[-300:]}")
        command = ["env", "GOMAXPROCS=1", program, str(port), str(KEYS), str(VALUE_BYTES)]
        handler = Process("go", command, core=cores()[0], port=port)
        handler.wait()
    return start("node", "--fill", str(KEYS)), handler


def _against_go(method: str) -> Measured:
    node, handler = _go()
    node.wait()
    keys = Keys([key_of(number) for number in range(KEYS)])
    ours, theirs = [], []
    for _ in range(LOCAL_ROUNDS):
        ours.append(send(node, method, keys, duration_s=LOCAL_LOAD_S))
        theirs.append(send(handler, method, keys, duration_s=LOCAL_LOAD_S))
    return compared(ours, theirs)


@row("go-get", "GET of a local key", baseline="a bare handler of Go's net/http on one core")
def go_get() -> Measured:
    """Compare reads with compiled code that does nothing else."""
    return _against_go("GET")


@row("go-put", "PUT of a local key", baseline="a bare handler of Go's net/http on one core")
def go_put() -> Measured:
    """Compare writes with compiled code that does nothing else."""
    return _against_go("PUT")
