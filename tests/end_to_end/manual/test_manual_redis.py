"""The sessions and Python programs of the pages about Redis print what those pages show.

tests/redis_clients/test_manual_examples.py runs the connection examples, which need other languages.
"""

import os
import re
import shutil
import subprocess
import sys

import pytest
import redis

from tests.support.manual import ROOT, assert_shown, blocks, check_session, steps, typed
from tests.support.processes.copy_servers import redis_server
from tests.support.waiting import NEVER_S
from zephyr.local.cluster import LocalCluster
from zephyr.local.process import free_address, loopback_nodes

pytestmark = [
    pytest.mark.nightly,
    pytest.mark.skipif(not (shutil.which("redis-cli") and shutil.which("redis-server")), reason="needs Redis"),
]
CHECKLIST = "docs/leaving-redis.md"
PROGRESS = r"(?m)^\d+%: .*\n"


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    nodes = loopback_nodes(3, tmp_path_factory.mktemp("manual"), has_redis=True)
    for node in nodes:
        node.redis_cluster, node.redis_sentinel = free_address(), free_address()
    with LocalCluster(nodes, name=f"manual-redis-{os.getpid()}"):
        yield nodes


def with_ports_of(nodes, text):
    """Replace the demo's Redis ports by those of the nodes, and let redis-cli print as it does in a terminal."""
    ports = {}
    for number, node in enumerate(nodes):
        for first, address in ((6379, node.redis), (7379, node.redis_cluster), (26379, node.redis_sentinel)):
            ports[str(first + number)] = address.rpartition(":")[2]
    text = text.replace("$ redis-cli", "$ redis-cli --no-raw -p 6379")  # A later -p wins.
    return re.sub(r"\d+", lambda number: ports.get(number[0], number[0]), text)


@pytest.mark.parametrize(
    ("page", "heading"), [("docs/redis.md", "Connecting"), ("docs/redis-reference.md", "Lua scripts")]
)
def test_a_session_prints_what_its_page_shows(nodes, page, heading):
    [session] = blocks(page, heading, "console")
    check_session(nodes, with_ports_of(nodes, session))


@pytest.mark.parametrize(
    ("page", "heading"),
    [("docs/redis.md", "Locks"), ("docs/redis.md", "Sentinel"), ("docs/redis.md", "Cluster clients")],
)
def test_a_program_prints_what_its_page_shows(nodes, page, heading):
    [program], [shown] = blocks(page, heading, "python"), blocks(page, heading, "text")
    command = [sys.executable, "-c", with_ports_of(nodes, program)]
    assert subprocess.check_output(command, text=True, timeout=NEVER_S) == shown


def test_the_settings_for_django_with_sentinel_work(nodes):
    pytest.importorskip("django_redis")
    settings = (ROOT / "examples/redis/django_sentinel.py").read_text()
    use = "from django.conf import settings; settings.configure(CACHES=CACHES); from django.core.cache import cache"
    program = f"{with_ports_of(nodes, settings)}\n{use}\ncache.set('django', 7)\nprint(cache.get('django'))"
    assert subprocess.check_output([sys.executable, "-c", program], text=True, timeout=NEVER_S) == "7\n"


def test_the_settings_for_djangos_redis_backend_work(nodes):
    [settings] = blocks("docs/redis.md", "Frameworks", "python")
    use = "from django.conf import settings; settings.configure(CACHES=CACHES); from django.core.cache import cache"
    program = f"{settings.replace('cache:6379', nodes[0].redis)}\n{use}\ncache.set('own', 8)\nprint(cache.get('own'))"
    assert subprocess.check_output([sys.executable, "-c", program], text=True, timeout=NEVER_S) == "8\n"


def test_a_script_with_keys_of_different_slots_runs_if_it_sends_no_command(nodes):
    with redis.Redis(port=nodes[0].redis_port) as client:
        assert client.eval("return 1", 2, "visits", "likes") == 1


@pytest.fixture
def old(tmp_path):
    """The Redis server of the checklist, with pages, sessions, a queue and a stream."""
    with redis_server(tmp_path) as port:
        with redis.Redis(port=port, protocol=2) as client, client.pipeline(transaction=False) as writes:
            for number in range(1000):
                writes.set(f"page:{number}", "x" * 1000, ex=3600)
            for number in range(200):
                writes.hset(f"session:{number}", "user", number).expire(f"session:{number}", 3600)
            writes.xadd("events", {"a": 1}).lpush("jobs", "a", "b").brpop("jobs").eval("return 1", 0).execute()
        yield f"127.0.0.1:{port}"


def test_the_checklist_for_leaving_redis_prints_what_its_page_shows(old, tmp_path):
    [new] = loopback_nodes(1, tmp_path, has_redis=True)  # Its list of errors has none of other tests.
    headings = ("1. Check your keys and commands", "3. Rehearse", "5. Copy the keys")
    session = "".join(block for heading in headings for block in blocks(CHECKLIST, heading, "console"))
    session = session.replace("old:6379", old).replace("new:8080", new.http)
    session = session.replace("-h new", f"--no-raw -p {new.redis_port}")
    commands, shown = zip(*steps(session), strict=True)
    with LocalCluster([new], name=f"manual-leaving-{os.getpid()}"), redis.Redis(port=new.redis_port) as worker:
        with pytest.raises(redis.ResponseError):
            worker.brpop("jobs")
        results = typed(commands)
    for wanted, (printed, _) in zip(shown, results, strict=True):
        assert_shown(wanted, re.sub(PROGRESS, "", printed))
