"""Cached functions and `get_or_set` with a near cache, before a model of a node."""

import asyncio
import contextlib
import dataclasses
import inspect
import json
import pickle
import warnings

import pytest

from tests.support.clients.near_model import ModelNode
from zephyr.client import AsyncClient, Client, Stats
from zephyr.client._near.calls import _remembering


@pytest.fixture
def node(monkeypatch):
    node = ModelNode()
    node.serve_loops(monkeypatch)
    return node


@pytest.fixture
def cache(node):
    return node.client(near=["flags:"])


def warmed(function, *arguments, **keywords):
    """Return the third result: the first is computed, and the second is read."""
    return [function(*arguments, **keywords) for _ in range(3)][-1]


def test_near_hits_count_as_hits_and_invalidate_is_exact(node, cache):
    plans = {1: "free"}

    @cache.cached(ttl=60, near=True)
    def plan(customer: int) -> str:
        return plans[customer]

    assert warmed(plan, 1) == "free"
    assert node.is_local(plan, customer=1)
    assert plan.stats() == plan.stats() == Stats(hits=3, misses=1, fills=1, near_hits=2)
    plans[1] = "paid"
    plan.invalidate(1)
    assert warmed(plan, 1) == "paid"
    plans[1] = "gold"
    cache.flush(plan.key(1).partition(b"(")[0])
    assert plan(1) == "gold"
    assert list(inspect.signature(plan).parameters) == ["customer"]


async def test_an_async_function_takes_copies_as_get_and_get_or_set_do(node):
    cache = node.client(AsyncClient)
    plans = {1: "free"}

    @cache.cached(near=True)
    async def plan(customer: int) -> list[str]:
        return [plans[customer]]

    reads = (
        lambda: plan(1),
        lambda: cache.get("a"),
        lambda: cache.get_many(["b"]),
        lambda: cache.get_or_set("c", bytes),
    )
    for read in reads:
        results, count = [await read(), await read()], len(node.requests)
        assert results == [await read()] * 2
        assert len(node.requests) == count
    assert inspect.iscoroutinefunction(plan)
    assert plan.stats() == Stats(hits=2, misses=1, fills=1, near_hits=1)
    plans[1] = "paid"
    await plan.invalidate(1)
    assert await plan(1) == ["paid"]
    await cache.close()
    assert node.stream.is_closed


async def test_a_cancelled_write_drops_its_key(node):
    node.write(b"k", b"1")
    cache = node.client(AsyncClient)
    await cache.get("k")

    def cancel():
        raise asyncio.CancelledError

    node.meanwhile.append(cancel)
    with pytest.raises(asyncio.CancelledError) as _kept_alive:
        await cache.set("k", "2")
    assert await cache.get("k") == b"2"


def test_a_function_and_the_clients_prefixes_do_not_opt_each_other_in(node, cache):
    exact = cache.cached(key=lambda: "flags:exact")(lambda: 1)
    near = cache.cached(key=lambda: "shop:near", near="shop:")(lambda: 1)
    assert warmed(exact) == warmed(near) == 1
    assert node.is_local(near)
    assert not node.is_local(exact)
    assert not node.is_local(cache.get, "shop:near")
    assert not node.is_local(cache.get_or_set, "shop:near", bytes)


def test_a_function_without_near_keeps_no_copies(cache):
    warmed(cache.cached(key=lambda: "flags:exact")(lambda: 1))
    assert cache._operations.near.find_key("flags:exact") is None


def test_a_star_in_a_prefix_is_warned_of_unless_it_is_in_bytes():
    with pytest.warns(UserWarning, match="not a pattern") as caught:
        Client("127.0.0.1:1", near=["shop:", "flags:*"])
    assert [warning.filename for warning in caught] == [__file__]
    with warnings.catch_warnings(action="error"):
        Client("127.0.0.1:1", near=[b"flags:*"])


def test_a_function_that_is_added_later_gets_a_stream_that_covers_it(node, cache):
    function = cache.cached(key=lambda: "shop:1", near="shop:")(lambda: 1)
    warmed(function)
    node.write(b"shop:1", b"2")
    node.run()
    assert function() == 2
    cache.cached(key=lambda: "shop:a:1", near="shop:a:")(lambda: 1)
    assert node.is_local(function), "a prefix that is covered needs no new stream"


def test_a_key_that_was_read_before_its_prefix_was_followed_has_no_copy(node, cache):
    node.write(b"shop:1", b"1")
    cache.get("shop:1")
    cache.get_many(["shop:1"])
    assert cache._operations.near.find_key(b"shop:1", prefix=b"") is None


def test_methods_take_copies(node, cache):
    @dataclasses.dataclass
    class Shop:
        id: int

        @cache.cached(near=True)
        def name(self):
            return self.id

        @cache.cached(near="shop:", key=lambda self, page=1: f"shop:{self.id}:{page}")
        def page(self, page=1):
            return [self.id, page]

    shop = Shop(1)
    assert (warmed(shop.name), warmed(shop.page)) == (1, [1, 1])
    assert node.is_local(shop.name)
    assert node.is_local(shop.page, 1)
    Shop.page.invalidate(shop)
    assert not node.is_local(shop.page)
    shop.id = 2
    assert (shop.name(), shop.page()) == (2, [2, 1])


@pytest.mark.parametrize(
    ("options", "error", "text"),
    [
        ({"near": 1}, TypeError, "near is True, or"),
        ({"near": ["shop:"]}, TypeError, "near is True, or"),
        ({"near": True, "key": str}, ValueError, "with key, near names the prefix"),
        ({"near": "shop:"}, ValueError, "pass near=True"),
        ({"shared": True}, ValueError, "shared needs near"),
        ({"near": True, "shared": 1}, TypeError, "shared is True or False"),
    ],
)
def test_an_unusable_option_is_explained(cache, options, error, text):
    with pytest.raises(error, match=text):
        cache.cached(**options)(warmed)


def test_a_key_outside_its_functions_prefix_is_refused(cache):
    function = cache.cached(key=lambda key: key, near="shop:")(len)
    assert warmed(function, "shop:" + "x" * 2000) == 2005
    with pytest.raises(ValueError, match="near is b'shop:', but the key function"):
        function("flags:1")


# --- results ------------------------------------------------------------------------------------------


@dataclasses.dataclass
class Row:
    tags: list[str]


@pytest.mark.parametrize("options", [{}, {"serializer": pickle}, {"typed": True}], ids=str)
@pytest.mark.parametrize("count", [1, 300])
def test_each_caller_gets_its_own_result(node, cache, options, count):
    @cache.cached(near=True, **options)
    def rows() -> dict[str, list[dict[str, list[float | None]]]]:
        return {"rows": [{"tags": [1.5, None]} for _ in range(count)], "none": []}

    for _ in range(4):
        result = rows()
        assert result == rows.__wrapped__()
        result["rows"][0]["tags"].append(1)
        result["rows"][0]["more"] = result["none"] = 1
    assert rows.stats().near_hits == 2


def test_a_flat_result_is_copied_too(cache):
    function = cache.cached(key=lambda: "f", near="f")(lambda: {"a": 1})
    warmed(function).clear()
    assert function() == {"a": 1}


def test_callers_share_one_object_only_on_request(cache):
    def row() -> Row:
        return Row(["a"])

    shared, own = (cache.cached(key=lambda: "f", near="f", typed=True, shared=flag)(row) for flag in (True, False))
    assert warmed(shared) is shared()
    assert own() is not own()
    assert own() == shared() == Row(["a"])


def test_readers_of_one_key_get_the_results_of_their_own_serializers(node, cache):
    node.write(b"flags:a", b"[1]")
    shared = cache.cached(key=lambda: "flags:a", near="flags:", shared=True)(lambda: 0)
    for _ in range(3):
        assert cache.get_or_set("flags:a", bytes) == cache.get("flags:a") == b"[1]"
        assert shared() == [1]
        cache.get_or_set("flags:a", list, serializer=json).clear()
        assert shared() == [1]
    assert len(node.requests) == 1


@pytest.mark.parametrize("result", [None, False, 0, "", []])
def test_a_false_result_is_a_hit(node, cache, result):
    function = cache.cached(key=lambda: "f", near="f")(lambda: result)
    assert warmed(function) == result
    assert function.stats().near_hits == 1


@pytest.mark.parametrize("body", [None, b"{"])
def test_a_copy_of_a_miss_or_of_an_unreadable_value_is_computed_anew(node, cache, body):
    node.write(b"flags:a", body)
    assert cache.get("flags:a") == body
    assert cache.get_or_set("flags:a", lambda: 1, serializer=json) == 1
    assert cache.get("flags:a") == b"1"


@pytest.mark.parametrize("is_decorated", [False, True])
def test_an_aged_value_is_refreshed_although_it_has_a_copy(node, cache, is_decorated):
    make, options = iter(range(9)).__next__, {"ttl": 10, "stale": 60, "serializer": json}
    decorated = cache.cached(key=lambda: "flags:a", near="flags:", **options)(lambda: make())  # noqa: PLW0108
    function = decorated if is_decorated else lambda: cache.get_or_set("flags:a", make, **options)
    assert warmed(function) == 0
    node.run(9.5)
    assert node.is_local(function)
    node.run(0.75)
    assert function() == 1


@pytest.mark.parametrize("is_decorated", [False, True])
def test_a_long_stale_does_not_shorten_the_life_of_a_copy(node, cache, is_decorated):
    options = {"ttl": 10, "stale": "7d", "serializer": json}
    decorated = cache.cached(key=lambda: "flags:a", near="flags:", **options)(lambda: 0)
    function = decorated if is_decorated else lambda: cache.get_or_set("flags:a", int, **options)
    warmed(function)
    node.run(9.75)
    assert node.is_local(function)
    node.run(0.25)
    assert not node.is_local(function)


# --- keys ---------------------------------------------------------------------------------------------


def test_equal_arguments_of_different_types_have_their_own_results(cache):
    @cache.cached(near=True)
    def show(value):
        return repr(value)

    for value in (1, True, 1.0, 0.0, -0.0, (1,), (True,), [1], "1", b"1", None):
        assert warmed(show, value) == warmed(show, value=value) == repr(value)


def test_a_key_is_not_remembered_if_more_than_the_arguments_decide_it(cache):
    state = [1]

    @cache.cached(near=True)
    def by_default(items=state):
        return items[0]

    by_function = cache.cached(key=lambda: f"f{state[0]}", near="f")(lambda: state[0])
    assert warmed(by_default) == warmed(by_function) == 1
    state[0] = 2
    assert by_default() == by_function() == 2


def test_an_ignored_argument_is_not_touched(node, cache):
    touched = []

    class Lazy:
        def __hash__(self):
            touched.append(self)
            return 0

    @cache.cached(near=True, ignore="user")
    def page(user, number):
        return number

    assert warmed(page, Lazy(), 1) == 1
    assert node.is_local(page, Lazy(), 1)
    assert touched == []


def test_large_arguments_are_not_kept_alive():
    remembered = _remembering(lambda *_: b"key")
    for value in ("x" * 1000, 1 << 8000, "x"):
        with contextlib.suppress(LookupError):
            remembered(value)
    assert remembered.cache_info().currsize == 1


# --- computing ----------------------------------------------------------------------------------------


def outdate(node, cache):
    """Leave the client with a copy of `flags:a` that says 1, while the cluster says 2."""
    node.write(b"flags:a", b"1")
    cache.get("flags:a")
    node.write(b"flags:a", b"2")
    assert cache.get("flags:a") == b"1"


@pytest.mark.parametrize("through", ["get", "get_many", "get_or_set", "cached"])
def test_a_function_that_computes_takes_no_copies_whichever_client_caches_it(node, cache, through):
    inner = cache.cached(key=lambda: "flags:a", near="flags:")(lambda: 0)
    read = {
        "get": lambda: cache.get("flags:a"),
        "get_many": lambda: cache.get_many(["flags:a"])["flags:a"],
        "get_or_set": lambda: cache.get_or_set("flags:a", bytes),
        "cached": lambda: b"%d" % inner(),
    }[through]
    outdate(node, cache)
    assert node.client(near=None).get_or_set("outer", read) == b"2"
    assert node.is_local(read)


def test_a_generator_that_is_stored_takes_no_copies(node, cache):
    @cache.cached(typed=True)
    def outer() -> list[str]:
        yield cache.get("flags:a").decode()

    outdate(node, cache)
    assert outer() == ["2"]


async def test_tasks_of_a_computation_take_no_copies_until_it_ends_and_other_tasks_do(node):
    cache = node.client(AsyncClient)
    node.write(b"k", b"1")
    await cache.get("k")
    node.write(b"k", b"2")
    began, may_end, has_ended, tasks = asyncio.Event(), asyncio.Event(), asyncio.Event(), []

    async def read_after(event):
        await event.wait()
        return await cache.get("k")

    async def inner():
        tasks.extend(asyncio.create_task(read_after(event)) for event in (may_end, has_ended))
        return b""

    async def outer():
        await cache.get_or_set("inner", inner)
        began.set()
        return await tasks[0]

    computing = asyncio.create_task(cache.get_or_set("outer", outer))
    assert await read_after(began) == b"1"
    may_end.set()
    assert await computing == b"2"
    has_ended.set()
    assert await tasks[1] == b"1"
