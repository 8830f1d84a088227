"""The guide to HTTP shows what curl really prints."""

import os

import pytest

from tests.support import manual
from zephyr.local.cluster import LocalCluster
from zephyr.local.process import loopback_nodes

GUIDE = "docs/http.md"
VERSION = r"\b[0-9a-f]{32}\b"
VARYING = (VERSION, r'(?:Ttl: |"ttl":|Unix-Ms: |max-age=)\d+')


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    nodes = loopback_nodes(3, tmp_path_factory.mktemp("manual-http"))
    with LocalCluster(nodes, name=f"manual-http-{os.getpid()}"):
        yield nodes


def play(nodes, page, *headings, cwd=None):
    """Play the sessions below the headings, in this order."""
    sessions = [session for heading in headings for session in manual.blocks(page, heading, "console")]
    manual.check_session(nodes, "".join(sessions), varying=VARYING, cwd=cwd)


@pytest.mark.parametrize("heading", ["Setting a TTL", "Counting", "Compare-and-swap"])
def test_the_guide_shows_the_real_responses(nodes, heading):
    play(nodes, GUIDE, heading)


def test_the_first_value_is_stored_deleted_and_missed_as_shown(nodes):
    manual.typed([f"curl -X DELETE http://{nodes[0].http}/kv/greeting"])
    play(nodes, GUIDE, "Storing and reading a value")


def test_the_keys_of_the_batch_are_listed_and_flushed_as_shown(nodes, tmp_path):
    [operations] = manual.blocks(GUIDE, "Batches", "json")
    (tmp_path / "batch.json").write_text(operations)
    play(nodes, GUIDE, "Batches", cwd=tmp_path)

    [listing] = manual.blocks(GUIDE, "Listing keys", "console")
    manual.check_session(nodes, listing, varying=[r"(?<=user%3A)\d"])
    play(nodes, GUIDE, "Flushing by prefix")
