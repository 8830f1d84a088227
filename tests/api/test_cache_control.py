"""What caches may do with a value, from the writer's `Cache-Control` to the reader's."""

import re

import pytest

from zephyr.api.http import openapi
from zephyr.api.http.headers import parse_content
from zephyr.api.http.responses import ResponseBuilder
from zephyr.config import Settings
from zephyr.protocol.model import Condition, Outcome
from zephyr.store.record import pack_record

SETTINGS = Settings(id="n1")
DESCRIBED = openapi.document(SETTINGS)["components"]["headers"]["Cache-Control"]["schema"]["pattern"]


@pytest.mark.parametrize(
    ("written", "served"),
    [
        ("max-age=60", "max-age=60"),
        ("Max-Age=60", "max-age=60"),
        ('max-age="60"', "max-age=60"),
        ("max-age = 60", "max-age=60"),
        ("public,max-age=60, immutable", "max-age=60"),
        ("max-age=60; public", "max-age=60"),
        ("max-age=60, max-age=5", "max-age=5"),
        ("max-age=60, s-maxage=5", "max-age=5"),
        ("max-age=60, s-maxage=600", "max-age=60"),
        ("max-age=60, s-maxage=0", "no-cache"),
        ("s-maxage=60", "no-cache"),
        ("max-age=60, No-Cache", "no-cache"),
        ("max-age=60, no-store, private", "no-store"),
        ("private, max-age=60", "private, max-age=60"),
        ("private, max-age=600", "private, max-age=100"),
        ("private", "private, no-cache"),
        ('note="a, max-age=60"', "no-cache"),
        ('note="\\", private", max-age=60', "max-age=60"),
        ("max-age=1m", "max-age=60"),
        ("max-age=1h", "max-age=100"),
        ("max-age=60s", "max-age=60"),
        ("max-age=60.5", "max-age=60"),
        ("max-age=1month", "no-cache"),
        ("max-age=soon", "no-cache"),
        ("max-age=-1", "no-cache"),
    ],
)
def test_the_strictest_directive_of_the_writer_reaches_the_reader(written, served):
    content = parse_content({"Cache-Control": written, "Content-Type": "a/b", "Content-Encoding": "gzip"})
    outcome = Outcome(record=pack_record(bytes(16), b"v", 100_000, content))
    found = ResponseBuilder(SETTINGS).outcome_of_read(outcome, 0)
    unchanged = ResponseBuilder(SETTINGS).outcome_of_read(outcome, 0, (Condition(False, ()),))
    for response in (found, unchanged):
        assert [value for name, value in response.headers if name == b"Cache-Control"] == [served.encode()]
    assert found.headers[:2] == ((b"Content-Type", b"a/b"), (b"Content-Encoding", b"gzip"))
    assert re.search(DESCRIBED, served)


def test_the_stored_lifetime_stays_the_last_line_because_older_nodes_read_it_there():
    content = parse_content({"Cache-Control": "max-age=60, private", "Content-Type": "a/b"})
    assert content == b"a/b\r\nCache-Control: private\r\nCache-Control: max-age=60"
