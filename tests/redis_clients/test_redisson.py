"""A real Redisson holds, renews and releases locks and semaphores while the node of its Sentinel clients is killed."""

import subprocess
import time

import pytest
import redis

from tests.support.processes.lone_process import get
from tests.support.waiting import block_until
from tools.redis_nodes import redis_nodes
from tools.releases import ROOT
from zephyr.local.etcd import free_port

pytestmark = [pytest.mark.clients, pytest.mark.nightly, pytest.mark.timeout(600)]
JAVA = ("java", "-XX:TieredStopAtLevel=1", "--class-path", f"{ROOT}/build/redisson:{ROOT}/build/redisson/*", "Locks")
HELD_S = 70
KILL_AFTER_S = 12
"""A lock lasts 30 s, and is renewed every 10 s."""
REFUSED = ("read lock", "fair lock", "fenced lock", "expiring permits", "map cache", "rate limiter")


def test_locks_stay_held_and_exclusive_through_a_kill(tmp_path, figure):
    sentinels = [free_port() for _ in range(3)]
    with redis_nodes(tmp_path, sentinel_ports=sentinels) as nodes:
        time.sleep(2)  # The sentinels hear which nodes are ready.
        with redis.Redis(port=sentinels[0], protocol=2) as sentinel:
            master = int(sentinel.execute_command("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster")[1])
        survivor = next(port for port in nodes if port != master)
        command = [*JAVA, *map(str, [HELD_S, survivor, *sentinels])]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as java:
            try:
                assert java.stdout.readline() == "started\n"
                time.sleep(KILL_AFTER_S)
                nodes[master].kill()
                block_until(lambda: "lockWatchdogBatchSize" in get(nodes[survivor].http, "/info")[1], "/debug names it")
                results = dict(line.split("=", 1) for line in java.communicate(timeout=3 * HELD_S)[0].splitlines())
            finally:
                java.kill()
    figure("Redisson", results, "")
    assert (results["lock holders"], results["semaphore holders"]) == ("1", "2")
    assert 0 <= int(results["missing permits"]) <= int(results.get("semaphore errors", 0))
    assert min(int(results[f"{kind} {time}"]) for kind in ("lock", "semaphore") for time in ("early", "late")) > 20
    assert {name for name in results if name.startswith("lost ")} == {"lost {two}a", "lost {two}b"}
    assert {value for name, value in results.items() if name.startswith("released ")} == {"true"}
    assert (results["free after one of two unlocks"], results["forced unlock"]) == ("false", "true")
    assert {name: results[name] for name in REFUSED} == dict.fromkeys(REFUSED, "refused")
