"""Subscribers of real nodes stay through planned restarts, and the manual's example notices a crash."""

import contextlib
import itertools
import runpy
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from tests.support.processes.three_nodes import redis_cluster, wait_newest_version
from tests.support.waiting import WAIT_MAX_S, block_until

PAUSE_S = 1 / 50
SCRIPT = "redis.call('incr', KEYS[1]); redis.call('publish', 'news', ARGV[1])"


@pytest.fixture
def cluster(tmp_path, saves):
    flags = ["--state-dir", str(tmp_path)] if saves else []
    with redis_cluster(tmp_path, "--drain-timeout", "30s", *flags) as cluster:
        cluster.block_on(wait_newest_version(cluster))
        yield cluster


@pytest.fixture
def saves():
    return False


def client_of(node, retries=0):
    return redis.from_url(f"redis://{node.redis}", retry=Retry(NoBackoff(), retries), socket_timeout=WAIT_MAX_S)


def publish(node, confirmed, is_over):
    """Send 50 messages a second, every fifth by a script. Return the errors, other than those of the connection."""
    errors = []
    with client_of(node) as client:
        for number in itertools.takewhile(lambda _: not is_over.wait(PAUSE_S), itertools.count()):
            text = f"{node.id} {number}".encode()
            try:
                client.publish("news", text) if number % 5 else client.eval(SCRIPT, 1, text, text)
                confirmed.append(text)
            except redis.ConnectionError:
                pass
            except redis.ResponseError as error:
                errors.append(str(error))
    return errors


@pytest.mark.nightly
@pytest.mark.parametrize("saves", [False, True], ids=["handing off", "saving"])
def test_a_subscriber_gets_every_confirmed_message_through_a_rolling_restart_of_the_other_nodes(cluster, saves):
    nodes = cluster.nodes
    with client_of(nodes[0]).pubsub() as pubsub, ThreadPoolExecutor() as pool:
        pubsub.subscribe("news")
        assert pubsub.get_message(timeout=WAIT_MAX_S)["type"] == "subscribe"
        confirmed, is_over = {node.id: [] for node in nodes}, threading.Event()
        publishers = [pool.submit(publish, node, confirmed[node.id], is_over) for node in nodes]

        def wait_for_messages(node):
            count = len(confirmed[node.id]) + 25
            block_until(lambda: len(confirmed[node.id]) >= count, f"messages of {node.id}")

        try:
            for node in nodes[1:]:
                wait_for_messages(node)
                assert node.terminate() == 0
                node.restart()
                cluster.block_on(wait_newest_version(cluster))
                wait_for_messages(node)
        finally:
            is_over.set()
        assert publishers[0].result() == []
        assert all(("state-saved" in node.log.read_text()) == saves for node in nodes[1:])
        for publisher in publishers:
            publisher.result()
        assert client_of(nodes[0]).publish("news", "end") == 1
        received = [*iter(lambda: pubsub.get_message(timeout=WAIT_MAX_S)["data"], b"end")]
    for texts in confirmed.values():
        assert [text for text in received if text in texts] == texts


class FinishedError(Exception):
    """Ends the example's loop."""


class LocalCache(dict):
    def pop(self, key, default):
        if key == b"end":
            raise FinishedError
        return super().pop(key, default)


def test_the_example_of_the_manual_clears_its_cache_when_redis_py_subscribes_again_without_an_error(cluster):
    nodes = cluster.nodes
    pauses, cache = [], LocalCache({b"before": 1})
    example = runpy.run_path(str(Path(__file__).parents[3] / "examples/redis/keep_fresh.py"))
    example["keep_fresh"].__globals__["time"] = SimpleNamespace(sleep=pauses.append)

    def follow(client):
        with contextlib.suppress(FinishedError):
            example["keep_fresh"](client, cache)

    # The subscriber's own node counts it for certain. Another one waits only half a second for that count.
    with client_of(nodes[0], retries=10) as client, client_of(nodes[0]) as publisher:
        thread = threading.Thread(target=follow, args=[client], daemon=True)
        thread.start()
        block_until(lambda: not cache)
        cache.update({b"changed": 1, b"kept": 1})
        assert publisher.publish("changed", "changed") == 1
        block_until(lambda: cache == {b"kept": 1})
        nodes[2].kill()
        block_until(lambda: not cache)
        assert publisher.publish("changed", "end") == 1
        thread.join(WAIT_MAX_S)
    assert (pauses, thread.is_alive()) == ([], False)
