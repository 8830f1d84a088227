"""The examples of "Guarantees" and "How it works" print what those pages show, and the hard limits are the code's."""

import os
import re
import signal

import pytest

from tests.support.manual import blocks, check_session, section
from tests.support.waiting import WAIT_MAX_S
from zephyr import config
from zephyr.api.http.batch import OPERATIONS_MAX
from zephyr.local.cluster import LocalCluster
from zephyr.local.process import loopback_nodes
from zephyr.protocol.keys import GROUP_KEYS_MAX, ORDINARY_DATABASES
from zephyr.protocol.limits import FLUSHES_MAX
from zephyr.protocol.tokens import TOKENS_MAX
from zephyr.replication.paxos.queue import QUEUED_UPDATES_MAX
from zephyr.resources.bulk import TRANSACTION_BYTES_MIN
from zephyr.resources.limits import least_room_bytes

VERSION = r"\b[0-9a-f]{32}\b"
TABLE_BORDER = r"[\u2500-\u257f]"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """Start five nodes with the ids of the demo, so that each key has the owners that the pages name."""
    nodes = loopback_nodes(5, tmp_path_factory.mktemp("concepts"))
    with LocalCluster(nodes, name=f"concepts-{os.getpid()}") as cluster:
        yield cluster


def play(cluster, page, heading):
    """Play the first session below a heading. In a pipe, tables have no borders."""
    session = re.sub(TABLE_BORDER, " ", blocks(page, heading, "console")[0])
    check_session(cluster.running, session, varying=[VERSION])


@pytest.mark.nightly
def test_the_example_of_the_guarantees_counts_every_increment(cluster):
    play(cluster, "docs/guarantees.md", "What is guaranteed")


@pytest.mark.nightly
def test_the_key_that_the_page_follows_outlives_n4_and_gets_a_new_owner(cluster):
    cluster.block_on(cluster.wait_healthy())
    play(cluster, "docs/how-it-works.md", "Where a key lives")
    cluster.nodes[3].signal(signal.SIGSTOP)
    play(cluster, "docs/how-it-works.md", "A node stops responding")

    async def is_n4_removed():
        return (await cluster.json(cluster.nodes[0], "/cluster/health"))["ring"]["owners"] == 4

    cluster.block_on(cluster.until(is_n4_removed, WAIT_MAX_S, "the frozen node has left the ring"))
    cluster.nodes[3].kill()  # The waits below ask every node that has a process.
    cluster.block_on(cluster.wait_rings(["n1", "n2", "n3", "n5"], WAIT_MAX_S))
    cluster.block_on(cluster.wait_healthy())
    play(cluster, "docs/how-it-works.md", "The cluster heals")


@pytest.mark.parametrize(
    ("row", "limit"),
    [
        ("Key", config.KEY_BYTES_MAX),
        ("Databases", ORDINARY_DATABASES),
        ("Keys with one hash tag in an atomic database", GROUP_KEYS_MAX),
        ("Nodes in a cluster", config.MEMBERS_MAX),
        ("Read-modify-writes that wait for one key", QUEUED_UPDATES_MAX),
        ("HTTP batch", OPERATIONS_MAX),
        ("Prefix of a flush", config.PREFIX_BYTES_MAX),
        ("Flushed prefixes", FLUSHES_MAX),
        ("Access tokens", TOKENS_MAX),
    ],
)
def test_the_table_of_hard_limits_has_the_numbers_of_the_code(row, limit):
    cells = dict(re.findall(r"^\| (.+?) \| (.+?) \|", section("docs/guarantees.md", "Hard limits"), re.MULTILINE))
    assert f"{limit:,}" in re.findall(r"\d+(?:,\d+)*", cells[row])


def test_the_limits_of_a_transaction_are_those_of_the_code():
    [row] = re.findall(r"^\| Transaction \|.*", section("docs/redis-reference.md", "Limits"), re.MULTILINE)
    for limit in (TRANSACTION_BYTES_MIN, least_room_bytes(config.Settings(memory=16 << 20))):
        assert f" {limit >> 20} MiB" in row
