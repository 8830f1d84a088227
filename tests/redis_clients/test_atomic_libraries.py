"""Unchanged libraries whose scripts use several keys of one hash tag, in database 16 of three nodes and of a Redis."""

import itertools
import json
import signal
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import quote

import limits
import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from tests.support.processes.lone_process import get
from tests.support.waiting import WAIT_MAX_S
from tools.redis_nodes import redis_nodes, redis_server
from tools.releases import ROOT

pytestmark = [pytest.mark.clients, pytest.mark.nightly, pytest.mark.timeout(300)]
HERE = ROOT / "tests/redis_clients"
JAVA = ("java", "-XX:TieredStopAtLevel=1", "--class-path", f"{ROOT}/build/redisson:{ROOT}/build/redisson/*")


@pytest.fixture(params=["zephyrcache", "redis-server"])
def atomic_urls(request, tmp_path):
    """Three URLs of one empty database."""
    if request.param == "zephyrcache":
        yield [f"{url}/16" for url in request.getfixturevalue("urls")]
    else:
        with redis_server(tmp_path) as port:
            yield [f"redis://127.0.0.1:{port}/16"] * 3


def run(*command):
    done = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=False)
    assert done.returncode == 0, done.stdout
    return done.stdout


def test_the_throttler_of_nestjs_blocks_a_visitor_at_the_limit_and_for_a_while(atomic_urls):
    assert json.loads(run("node", HERE / "nest/throttled.js", *atomic_urls)) == {
        "inTurn": [200] * 5 + [429] * 2,
        "atOnce": [200] * 5 + [429] * 25,
        "afterBlock": 200,
    }


@pytest.mark.parametrize("client", ["Redis", r"Predis\Client"], ids=["phpredis", "predis"])
def test_the_semaphore_of_symfony_grants_refreshes_and_expires_its_permits(atomic_urls, client):
    urls = [f"{url}?class={client}" for url in atomic_urls]
    assert json.loads(run(ROOT / "build/php/php", HERE / "php/symfony_semaphore.php", *urls)) == {
        "acquired": [True, True, False],
        "held": [True, True, False],
        "heavy beside another": False,
        "after a release": True,
        "brief": [True, True],
        "after an expiry": [True, False],
        "still held": [True, False],
        "late refresh": "expired",
    }
    with redis.from_url(atomic_urls[0]) as observer:
        assert observer.exists("{export}:time", "{export}:weight") == 2, "the URL's database is the one in use"


def test_the_locks_permits_and_limiter_of_redisson_work_with_braces_around_their_names(atomic_urls):
    lines = run(*JAVA, "TaggedLocks", *atomic_urls).splitlines()
    exclusive = ("plain", "write", "fair", "fenced")
    assert {name: json.loads(value) for name, value in (line.split("=") for line in lines)} == {
        **{f"{kind} sections": [60] for kind in exclusive},
        **{f"{kind} while held and after": [False, True] for kind in (*exclusive, "read")},
        "second reader": [True],
        "tokens": [*range(1, 61)],
        "permits": [True, True, False],
        "permit after an expiry": [True],
        "released permits": [True, False, 1],
        "granted of 25": [25],
        "rate": [True, False, True],
    }


def sliding_window(port):
    """Return a limiter whose client hides no error by trying again."""
    url, options = f"redis://127.0.0.1:{port}/16", {"socket_timeout": WAIT_MAX_S, "retry": Retry(NoBackoff(), 0)}
    return limits.strategies.SlidingWindowCounterRateLimiter(limits.storage.storage_from_string(url, **options))


@pytest.mark.filterwarnings("ignore::ResourceWarning")  # limits leaves its connections to the garbage collector.
@pytest.mark.parametrize("fault", [signal.SIGKILL, signal.SIGSTOP], ids=["killed", "hanging"])
def test_a_sliding_window_grants_exactly_its_limit_while_its_first_owner_fails(tmp_path, figure, fault):
    limit, turns, waits_s = limits.parse("1500/day"), itertools.count(), []
    counter = f"LIMITS:{{{limit.key_for('user')}}}"
    with redis_nodes(tmp_path) as nodes:
        first = min(nodes)
        assert sliding_window(first).hit(limit, "user")
        owners = json.loads(get(nodes[first].http, f"/debug/ring?key={quote(counter)}")[1])["owners"]
        [owner] = [node for node in nodes.values() if node.id == owners[0]]
        others = [port for port in nodes if port != owner.redis_port]

        def hit_all(port):
            limiter, granted = sliding_window(port), 0
            while (turn := next(turns)) < 2000:
                if turn == 500:
                    owner.signal(fault)
                began_s = time.monotonic()
                granted += limiter.hit(limit, "user")
                waits_s.append(time.monotonic() - began_s)
            return granted

        try:
            with ThreadPoolExecutor(8) as pool:
                assert 1 + sum(pool.map(hit_all, others * 4)) == 1500
            for port in others:
                with redis.Redis(port=port, db=16) as observer:
                    assert observer.get(counter) == b"1500"
        finally:
            owner.kill()
    figure("longest wait for the limiter", max(waits_s))
