"""The keys, options and types of cached functions. None of these tests sends a request."""

import enum
import functools
import importlib
import inspect
import os
import pickle
import subprocess
import sys
import uuid
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.support.clients.lone_client import TYPED_APPLICATION, assemble, run
from zephyr.client import AsyncClient, Client
from zephyr.config import SHORT_KEY_BYTES_MAX


class Colour(enum.IntFlag):
    RED = 1
    BLUE = 2


class Word(enum.StrEnum):
    ONE = "1"


def pair(left, right=None):
    return left, right


def variable(*left, **right):
    return left, right


def cached(function, **options):
    return Client("1").cached(**options)(function)


# Few and similar values, so that a generated list has near misses.
LOOKALIKES = [
    *(None, "None", True, "True", 1, 1.0, "1", b"1", "b'1'", Decimal(1), Word.ONE),
    *(Colour.RED, Colour.RED | Colour.BLUE, uuid.UUID(int=1), str(uuid.UUID(int=1))),
    *("a',right='b", "\\x7b", "{", b"{", b"\\x7b", "\udc80", "\\udc80", "list()"),
    *(date(2026, 1, 2), timedelta(1)),
    *(datetime(2026, 1, 2, tzinfo=zone) for zone in (None, UTC, timezone(timedelta(minutes=1)))),
]
ATOMS = st.sampled_from(LOOKALIKES) | st.text("1',:=()\\{", max_size=3) | st.sampled_from("ab").map(("é" * 600).__add__)
VALUES = st.recursive(
    ATOMS,
    lambda item: (
        st.lists(item, max_size=2)
        | st.lists(item, max_size=2).map(tuple)
        | st.sets(ATOMS, max_size=2)
        | st.frozensets(ATOMS, max_size=2)
        | st.dictionaries(ATOMS, item, max_size=2)
    ),
    max_leaves=4,
)


def identity(value):
    """Return what is equal only for equal values of equal types."""
    if isinstance(value, dict):
        return dict, frozenset(map(identity, value.items()))
    if isinstance(value, list | tuple | set | frozenset):
        return type(value), (tuple if isinstance(value, list | tuple) else frozenset)(map(identity, value))
    return type(value), value


@given(st.lists(st.tuples(st.sampled_from([pair, variable]), st.lists(VALUES, min_size=1, max_size=2)), max_size=8))
def test_two_calls_share_a_key_only_if_they_are_the_same(calls):
    keys = [cached(function).key(*arguments) for function, arguments in calls]
    meanings = [(function, identity(function(*arguments))) for function, arguments in calls]
    assert len(set(keys)) == len(set(meanings)) == len(set(zip(keys, meanings, strict=True)))
    assert all(len(key) <= SHORT_KEY_BYTES_MAX and "{" not in key.decode() for key in keys)


def test_no_two_lookalikes_share_a_key_in_any_place():
    shapes = [lambda x: x, lambda x: [x], lambda x: (x,), lambda x: {x}, lambda x: {x: 1}, lambda x: {1: [x]}]
    values = [shape(value) for shape in shapes for value in LOOKALIKES]
    key = cached(pair).key
    assert len({key(left, right) for left in values for right in LOOKALIKES}) == len(values) * len(LOOKALIKES)


def test_a_key_is_readable_and_equal_for_positional_named_and_default_arguments():
    key = cached(pair).key
    assert {key(42), key(left=42), key(42, None), key(right=None, left=42)} == {
        b"tests.client.test_cached_keys.pair(left=42,right=None)"
    }
    assert cached(variable).key(a=1, b=2) == cached(variable).key(b=2, a=1)
    assert cached(pair, key=lambda left, right: f"{left}/{right}").key(right=2, left=1) == b"1/2"


def test_an_overlong_key_keeps_its_beginning_and_ends_in_a_hash():
    beginning, _, digest = cached(pair).key("é" * 2000).decode().rpartition("#")
    assert beginning.startswith("tests.client.test_cached_keys.pair(left='ééé")
    assert len(bytes.fromhex(digest)) == 32


def test_overlong_keys_that_differ_only_at_their_ends_stay_different():
    key = cached(pair).key
    assert key("a" * 2000, 1) != key("a" * 2000, 2)


def test_a_key_is_equal_in_all_processes_whether_they_run_the_module_or_import_it(tmp_path):
    (tmp_path / "shop.py").write_text("""
import enum
from zephyr.client import Client
class Size(enum.Enum):
    S = 1
@Client("1").cached()
def report(*arguments): ...
print(report.key({"a", "b", "c", "d"}, Size.S).decode())
""")
    keys = {
        subprocess.check_output(
            [sys.executable, *way], cwd=tmp_path, env={**os.environ, "PYTHONHASHSEED": str(seed)}, text=True
        )
        for seed, way in enumerate((["shop.py"], ["-m", "shop"], ["-c", "import shop"]))
    }
    assert keys == {"shop.report(arguments=tuple(set('a','b','c','d'),shop.Size('S')))\n"}


def test_a_script_in_a_package_has_the_name_that_it_is_imported_by(tmp_path):
    (tmp_path / "shop").mkdir()
    (tmp_path / "shop/__init__.py").touch()
    (tmp_path / "shop/main.py").write_text(
        "from zephyr.client import Client\n@Client('1').cached()\ndef load(): ...\nprint(load.key())"
    )
    assert run(sys.executable, tmp_path / "shop/main.py") == "b'shop.main.load()'\n"


def test_a_module_can_be_edited_and_reloaded_but_not_use_one_name_twice(tmp_path, monkeypatch):
    source, function = tmp_path / "reloaded.py", "@cache.cached()\ndef load(): return {}\n"
    monkeypatch.syspath_prepend(tmp_path)
    source.touch()
    module = importlib.import_module("reloaded")
    module.cache = Client("1")
    for text in (function.format(1), "\n" + function.format(22)):
        source.write_text(text)
        importlib.reload(module)
    source.write_text(function.format(1) + function.format(2))
    with pytest.raises(ValueError, match="another cached function"):
        importlib.reload(module)


def test_a_method_is_invalidated_only_with_its_instance():
    class Shop:
        @Client("1").cached(key=lambda _, customer: f"report:{customer}")
        def report(self, customer=0): ...

    shop = type("Branch", (Shop,), {})()
    assert shop.report.key(shop, 42) == b"report:42"
    with pytest.raises(TypeError, match="pass its instance first"):
        shop.report.invalidate(42)


def test_a_key_function_takes_the_arguments_that_another_decorator_leaves():
    def load(session, number): ...

    with_session = functools.wraps(load)(lambda number: load(None, number))
    assert cached(with_session, key=lambda number: f"row:{number}").key(1) == b"row:1"


def test_an_argument_without_a_stable_form_is_named_with_the_remedy():
    class Shop:
        @Client("1").cached()
        def report(self): ...

    with pytest.raises(TypeError, match=r"argument self of .*Shop\.report has no stable form.*give cached a key="):
        Shop().report()
    endless = []
    endless.append(endless)
    for value in ([object()], endless, iter([1]), type("Text", (str,), {})("a"), pair):
        with pytest.raises(TypeError, match="argument left of"):
            cached(pair)(value)


def test_functions_of_one_name_are_refused_unless_they_are_the_same():
    def plain():
        def function(): ...

        return function

    def closure(factor):
        def function():
            return factor

        return function

    decorate = Client("1").cached()
    assert decorate(plain()).key() == decorate(plain()).key()
    assert decorate(closure(1)).key() == decorate(closure(1)).key()
    with pytest.raises(ValueError, match="another cached function is called"):
        decorate(closure(2))
    for nameless in (lambda: 1, "text".upper, Client("1").close):
        with pytest.raises(TypeError, match="no name of its own"):
            decorate(nameless)


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"ttl": "soon"}, "ttl is 'soon', not a duration"),
        *(({"ttl": ttl}, "ttl must be between") for ttl in (0, -1, float("nan"), float("inf"))),
        ({"ttl": [1]}, "not list"),
        ({"lease": 0}, "lease must be between"),
        ({"stale": "1m"}, "stale needs a ttl"),
        ({"serializer": "json"}, "dumps and loads"),
        ({"key": "report:{0}"}, "key is a function"),
        ({"ignore": "sesion"}, "ignore names 'sesion', but .*pair has only: left, right"),
        ({"ignore": [0]}, "names of parameters"),
        ({"ignore": "left", "key": str}, "either key or ignore"),
        ({"typed": True}, "needs a return annotation, and .*pair has none"),
        ({"typed": int}, "typed is True or False"),
        ({"typed": True, "serializer": pickle}, "either typed or serializer"),
        ({"ttl": 1, "stale_if_error": True}, "needs a stale"),
        ({"ttl": 1, "stale": 1, "stale_if_error": "1h"}, "stale says for how long"),
    ],
)
def test_an_unusable_option_is_explained_when_the_function_is_defined(options, message):
    with pytest.raises((ValueError, TypeError), match=message):
        cached(pair, **options)


def test_each_client_takes_only_its_own_kind_of_function_and_keeps_its_signature():
    async def later(customer: int) -> int:
        """Take long."""

    kept = AsyncClient("1").cached(ttl="10 min", stale="0s")(later)
    assert inspect.iscoroutinefunction(kept)
    assert (inspect.signature(kept), kept.__doc__, kept.__name__) == (inspect.signature(later), "Take long.", "later")
    for client, function in ((Client, later), (AsyncClient, pair)):
        with pytest.raises(TypeError, match="async def"):
            client("1").cached()(function)


def test_the_decorator_needs_no_parentheses_and_explains_an_option_without_a_name():
    async def later(customer): ...

    for client, function in ((Client("1"), pair), (AsyncClient("1"), later)):
        assert client.cached(function).key(1) == client.cached()(function).key(1)
        for ttl in (60, 0, "10m", timedelta(1)):
            with pytest.raises(TypeError, match=r"by name, as in @cache.cached\(ttl=60\)"):
                client.cached(ttl)


def test_a_type_checker_sees_the_arguments_and_the_result_in_the_lone_client(tmp_path):
    assemble(tmp_path)
    (tmp_path / "application.py").write_text(TYPED_APPLICATION)
    run(sys.executable, "-m", "mypy", "--strict", "application.py", cwd=tmp_path)
