"""A cached function never returns the result of another call: with another class of one name, or in another order."""

import builtins
import dataclasses
import enum
import importlib
import sys
import threading
from collections import OrderedDict, namedtuple
from concurrent.futures import ThreadPoolExecutor
from types import ModuleType, SimpleNamespace

import pytest

from tests.support.clients.lone_client import released_client
from tests.support.waiting import NEVER_S, WAIT_MAX_S, block_until
from tools import releases
from zephyr.client import AsyncClient, Client

SORTED, REVERSED = {"date": -1, "price": 1}, {"price": 1, "date": -1}
ONLY_TEXT = SimpleNamespace(dumps=",".join, loads=lambda text: text.split(","))
"""A serializer that fails if it gets bytes."""


@dataclasses.dataclass(frozen=True)
class Query:
    order: dict


def listing(order):
    return list(order)


def columns(**named):
    return list(named)


def shown(value):
    return repr(value)


def row_class(*names):
    return dataclasses.make_dataclass("Row", names)


@pytest.mark.parametrize(
    "make",
    [row_class, lambda name: [row_class("same")(1)], lambda name: enum.Enum("Colour", {"RED": name}).RED],
    ids=["a class", "an instance", "a member of an enum"],
)
def test_a_second_class_of_one_name_is_refused_and_the_first_still_works(cache, make):
    function, first, second = cache.cached(shown), make("name"), make("total")
    assert function(first) == repr(first)
    with pytest.raises(TypeError, match=r"another class is also called .*key="):
        function(second)
    assert (function(first), function.stats().hits) == (repr(first), 1)
    function.invalidate(second)
    assert cache.cached(key=lambda value: "own")(shown)(second) == repr(second)


def test_classes_of_one_name_are_accepted_where_they_share_no_key(cache):
    function = cache.cached(shown)
    assert [function(row_class(name)(1)) for name in "ab"] == ["Row(a=1)", "Row(b=1)"]


def test_the_rows_of_each_query_have_a_class_of_their_own_and_keep_their_order(cache):
    function = cache.cached(listing)
    for fields in "id name", "id name", "name id", "name id":
        row = type("Row", (namedtuple("Row", fields),), {"__slots__": ()})(id=1, name="x")  # noqa: PYI024  # as Django's
        assert function(row) == list(row)
    assert function.stats().hits == 2


def test_a_reloaded_module_and_a_notebook_may_define_a_class_again(cache, tmp_path, monkeypatch):
    source = "import dataclasses\n@dataclasses.dataclass\nclass User:\n    name: str\n"
    (tmp_path / "reloaded.py").write_text(source)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setitem(sys.modules, "notebook", notebook := ModuleType("notebook"))
    function, module, users = cache.cached(shown), importlib.import_module("reloaded"), []
    for _ in range(2):
        importlib.reload(module)
        exec(source, vars(notebook))  # noqa: S102  # a cell
        users += module.User("a"), notebook.User("a")
        assert {function(user) for user in users} == {"User(name='a')"}


@pytest.mark.parametrize("near", [False, True])
@pytest.mark.parametrize(
    ("function", "call"),
    [
        (listing, lambda function, order: function(order)),
        (columns, lambda function, order: function(**order)),
        (shown, lambda function, order: function([SORTED, {"within": Query(order)}])),
        (listing, lambda function, order: function(OrderedDict(order))),
        pytest.param(
            listing, lambda function, order: function(builtins.frozendict(order)),
            marks=pytest.mark.skipif(sys.version_info < (3, 15), reason="needs Python 3.15"),
        ),
    ],
    ids=["a dict", "keywords", "a nested dict", "an OrderedDict", "a frozendict"],
)  # fmt: skip
def test_each_order_gets_its_own_result_and_hits_when_it_is_repeated(cache, function, call, near):
    cached = cache.cached(near=near)(function)
    for order in SORTED, REVERSED, SORTED:
        before = cached.stats()

        def has_hit(order=order, before=before):
            assert call(cached, order) == call(function, order)
            return cached.stats().near_hits > before.near_hits if near else cached.stats().hits > before.hits

        block_until(has_hit)


async def test_the_asynchronous_client_keeps_orders_apart_too(cache, lone_node):
    async with AsyncClient(lone_node.http, timeout=WAIT_MAX_S) as client:

        @client.cached
        async def later(order):
            return list(order)

        orders = [SORTED, REVERSED, REVERSED, SORTED]
        assert [await later(order) for order in orders] == [list(order) for order in orders]
        assert later.stats().hits == 1


def test_the_key_and_invalidate_ignore_the_order_and_so_does_a_key_function(cache):
    function, keyed = cache.cached(listing), cache.cached(key=lambda order: "any")(listing)
    function(REVERSED)
    assert (type(function.key(REVERSED)), function.key(REVERSED)) == (bytes, function.key(SORTED))
    function.invalidate(SORTED)
    assert cache.get(function.key(REVERSED)) is None
    assert keyed(REVERSED) == keyed(SORTED) == list(REVERSED)


def test_a_stale_value_of_another_order_is_not_served_after_an_error(cache):
    @cache.cached(ttl=1000, stale=1000, stale_if_error=True)
    def fragile(order):
        return list(order) if order is REVERSED else 1 / 0

    fragile(REVERSED)
    cache.expire(fragile.key(REVERSED), 900)
    with pytest.raises(ZeroDivisionError):
        fragile(SORTED)


def test_a_caller_that_waits_for_a_fill_in_another_order_computes_its_own(cache):
    has_begun, may_end = threading.Event(), threading.Event()

    @cache.cached(lease=NEVER_S)
    def slow(order):
        has_begun.set()
        may_end.wait(WAIT_MAX_S)
        return list(order)

    with ThreadPoolExecutor(2) as threads:
        first = threads.submit(slow, REVERSED)
        has_begun.wait(WAIT_MAX_S)
        second = threads.submit(slow, SORTED)
        threading.Timer(0.1, may_end.set).start()
        assert (first.result(), second.result()) == (list(REVERSED), list(SORTED))


@pytest.mark.parametrize("options", [{}, {"serializer": ONLY_TEXT}], ids=["json", "only text"])
def test_the_previous_release_reads_an_entry_with_an_order_and_its_own_count_as_sorted(cache, lone_node, options):
    with released_client(releases.PREVIOUS).Client(lone_node.http, timeout=WAIT_MAX_S) as released:
        old, new = released.cached(**options)(listing), cache.cached(**options)(listing)
        assert new(REVERSED) == old(REVERSED) == list(REVERSED)
        assert old.stats().hits == 1
        old.invalidate(SORTED)
        assert old(SORTED) == new(SORTED) == list(SORTED)
        assert (new(REVERSED), new.stats().hits) == (list(REVERSED), 1)


def test_a_refill_of_the_near_cache_keeps_the_order(cache, lone_node):
    function = cache.cached(near=True)(columns)
    with Client(lone_node.http, timeout=WAIT_MAX_S) as other:
        block_until(lambda: function(**SORTED) and function.stats().near_hits)
        other.cached(columns)(**REVERSED)
        block_until(lambda: cache._operations.near.find_key(function.key(**SORTED), prefix=b"") is None)
        function(unrelated=1)  # Its read takes the refill along.
        assert function(**SORTED) == list(SORTED)
