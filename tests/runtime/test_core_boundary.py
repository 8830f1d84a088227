"""An exception in a change of the core exits the process. One in parsing, a draft or a view ends only its request."""

import asyncio
import contextlib
import inspect
import pkgutil
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from structlog.testing import capture_logs

from tests.support.api import http_server
from tests.support.resp.wire import serving
from tests.support.waiting import until
from zephyr.errors import EXIT_FAULT
from zephyr.protocol.operations.cluster import ReadPage
from zephyr.protocol.operations.message import OK
from zephyr.protocol.operations.table import call_of
from zephyr.runtime import driver, faults

CHANGE_NOTHING = {"attach", "distrust_timer", "has_due", "awaits_names", "skips_own", "prefixes"}
"""Every other public method of a class in the driver's module counts as an entry."""
ENTRIES = [
    pytest.param(owner, name, id=name)
    for _, owner in inspect.getmembers(driver, inspect.isclass)
    if owner.__module__ == driver.__name__
    for name in vars(owner)
    if not name.startswith("_") and name not in CHANGE_NOTHING
]
TRACK = "CLIENT TRACKING ON"
ANNOUNCE = ["MULTI", "INCR a", "PUBLISH news 1", "EXEC"]


class InjectedError(Exception):
    pass


class ExitedError(Exception):
    """Takes the place of the exit, which does not return either."""


class BrokenPart:
    """Any use of it raises."""

    def __getattr__(self, *_):
        raise InjectedError

    __setattr__ = __getattr__


@pytest.fixture
async def exits(monkeypatch):
    """The exit code and the type of the exception, for each time that the process would have exited."""
    found, log = [], Mock()

    def exit_(code):
        found.append((code, type(log.critical.call_args.kwargs["exc_info"])))
        raise ExitedError

    monkeypatch.setattr(faults, "log", log)
    monkeypatch.setattr(faults, "os", SimpleNamespace(_exit=exit_))
    asyncio.get_running_loop().set_exception_handler(faults.on_loop_error)
    with capture_logs():  # Rendering a traceback would take most of the time.
        yield found


@contextlib.contextmanager
def failing_once(place):
    """Let the next call of a function raise, and demand that there is one."""
    path, _, name = f"zephyr.{place}".rpartition(".")
    owner = pkgutil.resolve_name(path)

    def fail(*_arguments, **_names):
        patch.undo()
        raise InjectedError

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(owner, name, fail)
        yield
        assert getattr(owner, name) is not fail


def on_broken_core(owner):
    made = owner(**dict.fromkeys(inspect.signature(owner).parameters, BrokenPart()))
    if owner is driver.NodeDriver:
        made.attach(BrokenPart(), {}, flush_peers=Mock(), drain_gossip=Mock())
    return made


@pytest.mark.parametrize(("owner", "name"), ENTRIES)
async def test_each_entry_of_the_driver_exits_on_an_exception(exits, owner, name):
    entry = getattr(on_broken_core(owner), name)
    arguments = dict.fromkeys(inspect.signature(entry).parameters, BrokenPart())
    with pytest.raises(ExitedError):
        next(entry(**arguments)) if inspect.isgeneratorfunction(entry) else entry(**arguments)
    assert exits == [(EXIT_FAULT, InjectedError)]


@pytest.mark.parametrize("name", ["_end_turn_soon", "_read_first", "_on_requests_due"])
async def test_the_end_of_a_turn_and_the_timers_exit_on_an_exception(exits, name):
    asyncio.get_running_loop().call_soon(getattr(on_broken_core(driver.NodeDriver), name))
    await until(lambda: exits)
    assert exits == [(EXIT_FAULT, InjectedError)]


@pytest.mark.parametrize(
    ("place", "commands"),
    [
        ("pubsub.subscribers.Subscribers.remove", ["SUBSCRIBE news", "UNSUBSCRIBE news"]),
        ("pubsub.hub.PubSubHub.owe", ANNOUNCE),
        ("pubsub.hub.PubSubHub.settle", ANNOUNCE),
        ("tracking.tracker.Tracker.close", [TRACK, "CLIENT TRACKING OFF"]),
        ("tracking.readers.TrackingReader.take", [TRACK, "GET a", "SET a 1"]),
    ],
)
async def test_a_fault_in_the_core_under_a_redis_session_exits(exits, place, commands):
    async with serving() as served:
        redis = await served.connect()
        with failing_once(place):
            redis.send("HELLO 3", *commands, "QUIT")
            await redis.ended()
        assert exits == [(EXIT_FAULT, InjectedError)]


@pytest.mark.parametrize(
    ("place", "command"),
    [
        ("api.resp.wire.parser.RespParser.feed", "GET a"),
        ("redis.draft.Draft.open", "HSET a b c"),
        ("node.node.of_store", "INFO"),
        ("pubsub.subscribers.Subscribers.refusal_reason", "SUBSCRIBE news"),
    ],
)
async def test_a_fault_in_parsing_a_draft_or_a_view_ends_only_its_redis_client(exits, place, command):
    async with serving() as served:
        redis, other = await served.connect(), await served.connect()
        with failing_once(place), contextlib.suppress(ConnectionError):
            redis.send(command, "QUIT")
            await redis.ended()
        assert await other("SET a 1", "GET a") == ["+OK", b"1"]
        assert 'reason="internal-error"} 1' in served.metrics()
    assert not exits


@pytest.mark.parametrize(
    ("place", "method", "target"),
    [
        ("api.http.requests.KeyRequestBuilder.write_request", "DELETE", "/kv/a?w=all"),
        ("membership.reconciler.Reconciler.flush_refusal_reason", "DELETE", "/kv/?prefix=a"),
        ("node.node.of_store", "GET", "/info"),
    ],
)
async def test_a_fault_in_parsing_or_a_view_ends_only_its_http_request(exits, place, method, target):
    async with http_server.serving() as served:
        with failing_once(place):
            assert (await (await served.connect()).ask(method, target)).status == 500
        assert await (await served.connect()).is_usable()
    assert not exits


async def test_a_fault_in_a_view_for_a_peer_ends_only_its_call(exits):
    """Otherwise one look at /debug could end all other members."""
    async with serving() as served:
        with failing_once("node.node.of_store"):
            assert served.serve_peer(*call_of(ReadPage("/info")), b"")[0] != OK
        assert served.serve_peer(*call_of(ReadPage("/info")), b"")[0] == OK
    assert not exits
