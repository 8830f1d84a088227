"""The Django backend against a real node. `.ci/nightly django-suite` runs Django's own tests on it."""

import asyncio
import enum
import os
import pickle
import random
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from functools import partial
from hashlib import sha256
from types import SimpleNamespace

import pytest
from django.core.cache import CacheHandler, CacheKeyWarning
from django.core.cache.backends.base import BaseCache
from django.core.cache.backends.redis import RedisSerializer
from django.core.exceptions import ImproperlyConfigured
from django.utils.asyncio import async_unsafe

from tests.support.clients.lone_client import python_example, refusing_url, run
from tests.support.waiting import WAIT_MAX_S, block_until
from zephyr.client import (
    AccessDeniedError,
    Client,
    OutcomeUnknownError,
    RejectedError,
    UnavailableError,
    UnreachableError,
)
from zephyr.client.django import ZephyrCache
from zephyr.client.django import _errors as django_errors
from zephyr.client.django import _settings as django_settings
from zephyr.client.django._keys import Pattern
from zephyr.client.operations import Operations
from zephyr.client.testing import redirect
from zephyr.redis.globs import Glob

BACKEND = "zephyr.client.django.ZephyrCache"
LARGEST, SMALLEST = (1 << 63) - 1, -(1 << 63)
TOO_LARGE = random.Random(1).randbytes(1 << 20)
LARGE_PAGE = "<li>A product</li>" * 70_000
YEAR_S = 365 * 86400


class Size(enum.IntEnum):
    SMALL = 1


@pytest.fixture
def alias(lone_node, cache):
    """Return a function that makes a backend. Words in capitals are its settings, and the others its options."""

    def make(**words):
        options = {name: words.pop(name) for name in list(words) if name.islower()}
        return ZephyrCache(lone_node.http, {"OPTIONS": {"timeout": WAIT_MAX_S, **options}, **words})

    return make


@pytest.fixture
def backend(alias):
    return alias()


def fail(monkeypatch, method, error):
    def failing(*_arguments, **_options):
        raise error

    monkeypatch.setattr(Client, method, failing)


# --- values and counters ---


def test_a_value_comes_back_with_its_type(backend):
    values = [None, True, False, 0, -7, LARGEST, LARGEST + 1, 10**5000, 1.0, "12", b"12", b"", Size.SMALL, [1]]
    data = {f"k{number}": value for number, value in enumerate(values)}
    assert backend.set_many(data) == []
    for found in (backend.get_many([*data, "missing"]), {key: backend.get(key, "missing") for key in data}):
        assert (found, list(map(type, found.values()))) == (data, list(map(type, values)))
    assert (backend.get_or_set("k0", "other"), "k0" in backend, backend.add("k0", 1)) == (None, True, False)


@pytest.mark.parametrize("value", [-7, True, "12"])
def test_keys_and_values_are_those_of_djangos_redis_backend(value, alias, cache):
    backend, serializer = alias(KEY_PREFIX="a:b", VERSION=2), RedisSerializer()
    backend.set("k", value)
    data = serializer.dumps(value)
    assert cache.get("a:b:2:k") == (data if isinstance(data, bytes) else str(data).encode())


def test_a_counter_passes_zero_reaches_both_limits_and_keeps_its_timeout(backend, cache):
    backend.set("n", 1, 1000)
    assert [backend.decr("n", 3), backend.incr("n", 0), backend.incr("n", 2)] == [-2, -2, 0]
    assert [backend.incr("n", SMALLEST), backend.incr("n", LARGEST), backend.incr("n")] == [SMALLEST, -1, 0]
    assert backend.incr("n", LARGEST) == backend.get("n") == LARGEST
    assert cache.get_entry(":1:n").ttl == pytest.approx(1000, abs=WAIT_MAX_S)


def test_a_missing_counter_is_not_created(backend):
    with pytest.raises(ValueError, match="Key 'n' not found"):
        backend.incr("n")
    assert "n" not in backend


@pytest.mark.parametrize(
    ("value", "delta", "error"),
    [
        *[(value, 1, TypeError) for value in (True, None, 1.5, "1", b"1", Size.SMALL)],
        (1, 0.5, TypeError),
        (1, "1", TypeError),
        (LARGEST, 1, OverflowError),
        (SMALLEST, -1, OverflowError),
        (LARGEST + 1, -1, OverflowError),
        (-1, LARGEST + 1, OverflowError),
    ],
)
def test_what_cannot_be_counted_stays_and_does_not_look_missing(value, delta, error, backend):
    backend.set("n", value)
    with pytest.raises(error):
        backend.incr("n", delta)
    assert backend.get("n") == value


def test_no_increment_is_lost_among_threads_and_tasks(alias, monkeypatch):
    async def count():
        return await asyncio.gather(*(alias().aincr("n") for _ in range(10)))

    monkeypatch.delattr(BaseCache, "aincr")  # In Django 5.2, it reads and then writes.
    alias().set("n", 0, 1000)
    with ThreadPoolExecutor(3) as pool:
        in_threads = pool.map(lambda _: alias().incr("n"), range(10))
        assert sorted([*asyncio.run(count()), *in_threads]) == list(range(1, 21))


async def test_async_forms_keep_a_timeout_and_send_many_keys_in_one_request(backend, cache, monkeypatch):
    for method in ("get", "set", "delete"):
        fail(monkeypatch, method, AssertionError("a request for one key"))
    assert await backend.aset_many({"a": 1, "b": None}, 5000) == []
    assert await backend.adecr("a", 3) == -2
    assert cache.get_entry(":1:a").ttl == pytest.approx(5000, abs=WAIT_MAX_S)
    assert await backend.aget_many(iter("abc")) == {"a": -2, "b": None}
    await backend.adelete_many(iter("ab"))
    assert await backend.aget_many("ab") == {}


def test_the_first_of_two_callers_of_get_or_set_wins(backend):
    assert backend.get_or_set("k", lambda: backend.set("k", "first") and "second") == "first"


@pytest.mark.parametrize("timeout", [None, 1000])
def test_a_value_keeps_its_time_when_it_moves_to_another_version(timeout, alias):
    backend = alias(TIMEOUT=5000)
    backend.set("k", 1, timeout)
    assert backend.ttl("k", backend.incr_version("k")) == (timeout and pytest.approx(timeout, abs=WAIT_MAX_S))


@pytest.mark.parametrize("value", ["new", LARGE_PAGE], ids=["small", "compressed"])
def test_set_tells_whether_it_has_stored_and_takes_conditions(value, backend):
    assert [backend.set("k", value, xx=True), backend.get("k")] == [False, None]
    assert [backend.set("k", "old", nx=True), backend.set("k", value, nx=True), backend.get("k")] == [
        True,
        False,
        "old",
    ]
    assert [backend.set("k", value, 1000, xx=True), backend.get("k"), backend.ttl("k") > 900] == [True, value, True]
    assert [backend.set("k", 1, 0, nx=True), backend.set("k", 1, 0, xx=True), backend.get("k")] == [False, True, None]
    assert [backend.set("k", value), backend.set("k", value, 0)] == [True, False]
    with pytest.raises(ValueError, match="either nx or xx"):
        backend.set("k", value, nx=True, xx=True)


@pytest.mark.parametrize("condition", ["nx", "xx"])
def test_a_conditional_set_that_is_refused_raises_and_deletes_nothing(condition, alias):
    backend = alias(ignore_exceptions=True)
    backend.set("k", "old")
    with pytest.raises(RejectedError):
        backend.set("k", TOO_LARGE, **{condition: True})
    assert backend.get("k") == "old"


def test_a_counter_is_created_without_the_check_of_its_key(backend):
    assert [backend.incr("n", 5, ignore_key_check=True) for _ in range(2)] == [5, 10]
    assert backend.ttl("n") is None


def test_a_value_moves_between_versions(backend):
    backend.set("k", None)
    assert (backend.incr_version("k", 2), backend.incr_version("k", 0, version=3)) == (3, 3)
    assert [backend.has_key("k", version) for version in (1, 2, 3)] == [False, False, True]


# --- timeouts ---


@pytest.mark.parametrize(
    ("timeout", "ttl"), [(None, None), (1000, 1000), (1000.5, 1000), (99 * YEAR_S, 10 * YEAR_S), (1e999, 10 * YEAR_S)]
)
def test_each_write_takes_any_positive_timeout(timeout, ttl, backend, cache):
    backend.set("set", 1, timeout)
    backend.set_many({"many": 1}, timeout)
    backend.set("touch", 1, 5000)
    assert backend.add("add", 1, timeout) is backend.touch("touch", timeout) is True
    ttls = [cache.get_entry(f":1:{key}").ttl for key in ("set", "many", "add", "touch")]
    assert ttls == pytest.approx([ttl] * 4, abs=WAIT_MAX_S)


def test_a_fraction_of_a_second_is_not_zero(backend):
    assert [backend.get_backend_timeout(timeout) for timeout in (0.5, 1e-9)] == [0.5, 0.001]
    assert backend.add("k", 1, 1e-9)


@pytest.mark.parametrize("timeout", [0, -1, -0.5])
def test_a_timeout_that_has_passed_leaves_no_value_but_add_removes_none(timeout, backend):
    backend.set_many(dict.fromkeys(["set", "many", "touch", "add"], "old"))
    backend.set("set", "new", timeout)
    assert backend.set_many({"many": "new"}, timeout) == []
    assert [backend.touch("touch", timeout), backend.touch("touch", timeout)] == [True, False]
    assert [backend.add("add", "new", timeout), backend.add("other", "new", timeout)] == [False, True]
    assert backend.get_or_set("other", "new", timeout) == "new"
    assert backend.get_many(["set", "many", "touch", "add", "other"]) == {"add": "old"}


# --- keys, and what `clear` removes ---


@pytest.mark.parametrize("function", [None, lambda key, *_: key], ids=["default", "own"])
def test_long_and_odd_keys_stay_apart(function, alias):
    backend = alias(KEY_FUNCTION=function)
    keys = ["", "..", "a b+c", "%41", "A", "?#/", "\0\r\n", "ключ", "\ud83d", "\udcc3\udca9", "é", "k", ":k", ":~k"]
    keys += ["清" * 20_000 + end for end in "ab"] + ["a" * length for length in range(1018, 1026)]
    data = {key: number for number, key in enumerate(keys)}
    with pytest.warns(CacheKeyWarning):
        found = backend.set_many(data), backend.get_many(keys), {key: backend.get(key) for key in keys}
    assert found == ([], data, data)


@pytest.mark.parametrize("database", [0, 3])
@pytest.mark.parametrize("function", [None, lambda key, _prefix, version: f"{key}.{version}"], ids=["default", "own"])
@pytest.mark.parametrize("prefix", ["", "shop"])
def test_clear_removes_all_versions_and_nothing_of_others(prefix, function, database, alias, lone_node):
    backend, other = (alias(KEY_PREFIX=name, KEY_FUNCTION=function, database=database) for name in (prefix, "shop2"))
    with Client(lone_node.http, database=database, timeout=WAIT_MAX_S) as client:
        client.set("plain", "1")
        other.set("k", 1)
        backend.set("k", 1)
        backend.set("k", 2, version=2)
        backend.clear()
        assert (backend.get("k"), backend.get("k", version=2)) == (None, None)
        assert (other.get("k"), client.get("plain")) == (1, b"1")


def test_clear_and_patterns_spare_an_alias_whose_prefix_extends_their_own(alias, monkeypatch):
    aliases = {prefix: {"KEY_PREFIX": prefix} for prefix in ("shop", "shop:sessions", "shop:1:carts")}
    monkeypatch.setattr("zephyr.client.django.settings", SimpleNamespace(configured=True, CACHES=aliases))
    shop, sessions, carts = (alias(**params) for params in aliases.values())
    shop.set("k", 1)
    sessions.set("k", 1)
    carts.set("k", 1)
    assert (shop.keys("*"), shop.delete_pattern("*")) == (["k"], 1)
    shop.set("k", 1)
    shop.clear()
    assert (shop.get("k"), sessions.get("k"), carts.get("k")) == (None, 1, 1)


@pytest.mark.parametrize(
    "error",
    [
        *[UnavailableError("refused", status) for status in (429, 503)],
        *[OutcomeUnknownError("unconfirmed", status) for status in (504, None)],
    ],
    ids=lambda error: str(error.status),
)
def test_clear_deletes_key_by_key_if_the_cluster_does_not_confirm_a_flush(error, backend, monkeypatch):
    fail(monkeypatch, "flush", error)
    backend.set_many({"a": 1, "b": 2})
    backend.clear()
    assert backend.get_many("ab") == {}


def test_clear_needs_no_scan_in_any_database(alias, monkeypatch):
    backend = alias(database=3, KEY_PREFIX="shop")
    fail(monkeypatch, "scan", AssertionError("a scan"))
    backend.set("k", 1)
    backend.clear()
    assert backend.get("k") is None


# --- the methods of django-redis ---


def test_the_time_that_is_left_is_read_and_changed_as_with_django_redis(alias):
    backend = alias(database=3)
    backend.set("k", 1, None, version=2)
    assert [backend.ttl("k", 2), backend.pttl("k", 2), backend.persist("k", 2)] == [None, None, False]
    assert [backend.ttl("k"), backend.pttl("k"), backend.persist("k"), backend.expire("k", 5)] == [0, 0, False, False]
    assert backend.expire("k", timedelta(seconds=1000), 2) is True
    assert 1000 - WAIT_MAX_S < backend.ttl("k", 2) <= 1000
    first_ms = backend.pttl("k", 2)
    block_until(lambda: (first_ms - backend.pttl("k", 2)) % 1000 > 0)
    assert [backend.persist("k", 2), backend.ttl("k", 2)] == [True, None]
    assert [backend.expire("k", 0, 2), backend.has_key("k", 2)] == [True, False]


KEY_FUNCTIONS = {
    "default": None,
    "suffix": lambda key, _prefix, version: f"{key}.{version}",
    "tenant": lambda key, prefix, version: f"[a]*:{prefix}:{version}:{key}",
    "marker": lambda key, prefix, version: f"{prefix}:~{version}{key}",
}


@pytest.mark.parametrize("function", KEY_FUNCTIONS.values(), ids=KEY_FUNCTIONS)
@pytest.mark.parametrize("prefix", ["", "s*"])
def test_a_pattern_keeps_to_its_alias_and_version(prefix, function, alias, monkeypatch):
    fail(monkeypatch, "flush", AssertionError("a flush"))
    backend, other = (alias(KEY_PREFIX=name, KEY_FUNCTION=function) for name in (prefix, "shop"))
    data = dict.fromkeys(["a:1", "a:2", "a*", "~b", "é\ud83d"], 1)
    for each, version in ((backend, 1), (backend, 2), (other, 1)):
        each.set_many(data, version=version)
    assert sorted(backend.keys("*")) == sorted(data)
    assert [backend.keys(r"a\*"), list(backend.iter_keys("?:[^1]", 5)), backend.keys("a")] == [["a*"], ["a:2"], []]
    assert [backend.delete_pattern("a:*"), backend.delete_pattern("a:*"), backend.delete_pattern("*")] == [2, 0, 3]
    assert [backend.get_many(data), backend.get_many(data, 2), other.get_many(data)] == [{}, data, data]
    assert backend.delete_pattern("~*", version=2, prefix=prefix) == 1
    with pytest.raises(ValueError, match="use one whose KEY_PREFIX is 'shop'"):
        backend.delete_pattern("*", prefix="shop")


def test_a_pattern_matches_what_it_matches_on_the_redis_port():
    rng = random.Random(1)
    for _ in range(1500):
        text = "".join(rng.choices("ab**?[]^-\\é", k=rng.randrange(8)))
        ours, theirs = Pattern(text, "p:{}".format, b"p:"), Glob(text.encode())
        for key in ("".join(rng.choices("aab]^-\\é\n", k=rng.randrange(5))).encode() for _ in range(10)):
            name = b"p:" + key
            assert (name.startswith(ours.start) and ours.selects(name)) == theirs.matches(key), (text, key)
    assert not Pattern("*a" * 40 + "*b", "p:{}".format, b"p:").selects(b"p:" + b"a" * 900)


@pytest.mark.filterwarnings("ignore::django.core.cache.CacheKeyWarning")
def test_a_shortened_key_is_not_listed_but_is_deleted_if_it_may_match(backend):
    keys = [start + "x" * 2000 + end for start in "ab" for end in "12"]
    backend.set_many(dict.fromkeys(keys, 1))
    assert [backend.keys("*"), backend.delete_pattern("a*2"), backend.delete_pattern(keys[2])] == [[], 2, 1]
    assert list(backend.get_many(keys)) == keys[3:]


def test_a_pattern_goes_through_the_key_function_and_its_keys_through_the_reverse(alias, caplog):
    lower = alias(KEY_FUNCTION=lambda key, *_: key.lower(), REVERSE_KEY_FUNCTION="string.capwords")
    hashing = alias(KEY_PREFIX="h", KEY_FUNCTION=lambda key, *_: sha256(key.encode()).hexdigest())
    lower.set("Key", 1)
    hashing.set("Key", 1)
    assert [lower.keys("K*"), hashing.delete_pattern("K*"), hashing.delete_pattern("Key")] == [["Key"], 0, 1]
    assert caplog.text.count("KEY_FUNCTION does not keep the text of keys") == 1


def test_a_key_that_a_scan_repeats_counts_once(backend, monkeypatch):
    monkeypatch.setattr(Client, "scan", lambda *_: iter([b":1:k", b":1:k"]))
    assert (backend.keys("*"), backend.delete_pattern("*")) == (["k"], 1)


# --- large values ---


def test_a_large_page_is_compressed_into_a_pickle_that_any_backend_reads(backend, cache):
    backend.set("set", LARGE_PAGE, 1000)
    assert backend.set_many({"many": LARGE_PAGE, "fits": LARGE_PAGE[:1_000_000]}, 1000) == []
    assert [backend.add("add", LARGE_PAGE, 1000), backend.add("add", LARGE_PAGE + "!")] == [True, False]
    backend.get_or_set("computed", LARGE_PAGE, 1000)
    for key in ("set", "many", "add", "computed"):
        entry = cache.get_entry(f":1:{key}")
        assert backend.get(key) == RedisSerializer().loads(entry.value) == LARGE_PAGE
        assert (b"zephyr" in entry.value, entry.ttl) == (False, pytest.approx(1000, abs=WAIT_MAX_S))
    assert cache.get(":1:fits") == RedisSerializer().dumps(LARGE_PAGE[:1_000_000])


# --- failures ---


def test_delete_says_whether_there_was_a_value(backend):
    backend.set("k", None)
    assert [backend.delete("k"), backend.delete("k")] == [True, False]


@pytest.mark.parametrize("call", [("delete", "k"), ("touch", "k", 0)], ids=["delete", "touch"])
def test_a_deletion_is_one_request_and_is_repeated_after_an_unknown_outcome(call, backend, monkeypatch):
    real, methods, errors = Operations._send, [], []

    def send(operations, request, *arguments, **options):
        methods.append(request.method)
        if errors:
            raise errors.pop()
        return real(operations, request, *arguments, **options)

    monkeypatch.setattr(Operations, "_send", send)
    delete = partial(getattr(backend, call[0]), *call[1:])
    backend.set("k", 1)
    assert ([delete(), delete()], methods) == ([True, False], ["PUT", "DELETE", "DELETE"])
    backend.set("k", 1)
    errors.append(OutcomeUnknownError("no response"))
    assert (delete(), backend.get("k")) == (True, None)


def test_a_value_that_is_too_large_does_not_leave_the_old_one(backend, caplog):
    backend.set_many(dict.fromkeys("abcd", "old"))
    with pytest.raises(RejectedError, match=r"--value-max.*ignore_exceptions") as refused:
        backend.set("a", TOO_LARGE)
    assert refused.value.status == 413
    assert backend.set_many({"b": "new", "c": TOO_LARGE, "d": "new"}) == ["c"]
    assert backend.get_or_set("e", TOO_LARGE) == TOO_LARGE
    assert backend.get_many("abcde") == {"b": "new", "d": "new"}
    assert "the result for 'e' is not cached" in caplog.text


@pytest.mark.parametrize(
    "call",
    [
        *[(name, "k") for name in ("get", "has_key", "touch", "delete", "incr", "incr_version")],
        *[(name, "k", 1) for name in ("set", "add", "get_or_set")],
        *[(name, {"k": 1}) for name in ("get_many", "set_many", "delete_many")],
        *[(name, "k") for name in ("ttl", "pttl", "persist", "keys", "delete_pattern")],
        ("clear",),
    ],
    ids=lambda call: call[0],
)
def test_an_outage_is_neither_a_miss_nor_a_success(call):
    with refusing_url() as url, pytest.raises(UnreachableError):
        getattr(ZephyrCache(url, {}), call[0])(*call[1:])


IGNORED = [
    ("get", ["k", "default"], "default"),
    ("get_or_set", ["k", "computed"], "computed"),
    ("get_many", [["k"]], {}),
    ("set", ["k", 1], False),
    ("set_many", [{"k": 1}], ["k"]),
    ("delete_many", [["k"]], None),
    ("expire", ["k", 5], False),
    ("keys", ["*"], []),
    ("clear", [], None),
    *[(name, ["k"], False) for name in ("has_key", "touch", "delete", "persist")],
    *[(name, ["k"], 0) for name in ("ttl", "pttl", "delete_pattern")],
]


def test_an_ignored_outage_is_misses_and_one_warning_but_add_and_incr_raise(caplog):
    with refusing_url() as url:
        for name, arguments, result in IGNORED:
            backend = ZephyrCache(url, {"OPTIONS": {"ignore_exceptions": True}})
            assert getattr(backend, name)(*arguments) == result, name
        for call in (backend.add, backend.incr, backend.incr_version):
            with pytest.raises(UnreachableError):
                call("k", 1)
        backend._client.close()
    assert [record.getMessage()[:24] for record in caplog.records] == ["the cache is unavailable"]


def test_an_ignored_value_that_is_too_large_is_a_miss_with_one_warning(alias, caplog):
    backend = alias(ignore_exceptions=True)
    backend.set("k", "old")
    backend.set("k", TOO_LARGE)
    assert [backend.get("k"), backend.get_or_set("k", TOO_LARGE) == TOO_LARGE] == [None, True]
    with pytest.raises(RejectedError):
        backend.add("k", TOO_LARGE)
    assert [record.getMessage()[:20] for record in caplog.records] == ["a value is too large"]


def test_an_outage_needs_no_redis_py(monkeypatch):
    monkeypatch.setitem(sys.modules, "redis.exceptions", None)
    monkeypatch.setattr(django_errors, "also_of_redis", django_errors.also_of_redis.__wrapped__)
    with refusing_url() as url, pytest.raises(UnreachableError) as raised:
        ZephyrCache(url, {}).get("k")
    assert raised.type is UnreachableError


def test_a_wrong_token_is_not_ignored(alias, monkeypatch):
    backend = alias(ignore_exceptions=True)
    for method in ("get", "set"):
        fail(monkeypatch, method, AccessDeniedError("refused", 401))
        with pytest.raises(AccessDeniedError):
            getattr(backend, method)("k", 1)


def test_after_a_slow_failure_only_reads_bypass_the_cluster_until_it_answers(alias, backend, monkeypatch):
    tolerant = alias(ignore_exceptions=True)
    backend.set_many(dict.fromkeys("abcde", "old"))
    with monkeypatch.context() as outage:
        outage.setattr("zephyr.client._routing.circuit_breaker.SLOW_SHARE", 0)
        outage.setattr("zephyr.client._routing.circuit_breaker.Outage._is_served", lambda *_: iter(()))
        fail(outage, "get_many", UnavailableError("timed out"))
        assert tolerant.get_many("a") == {}
        assert [tolerant.get("b"), tolerant.ttl("b"), tolerant.get_or_set("f", "new")] == [None, 0, "new"]
        tolerant.set("a", "new")
        assert [tolerant.delete("b"), tolerant.delete_pattern("c*"), tolerant.delete_many("d")] == [True, 1, None]
        assert [backend.get(key) for key in "abcdef"] == ["new", None, None, None, "old", None]
        tolerant.clear()
        assert backend.get("e") is None
        backend.set("a", "later")
    block_until(lambda: tolerant.get("a") == "later")


# --- settings, and the shared client ---


@pytest.mark.parametrize(
    ("location", "params", "message"),
    [
        ("redis://127.0.0.1:1", {}, "is not like http://HOST:PORT"),
        ([], {}, "at least one URL"),
        (1, {}, "LOCATION is a URL or a list"),
        ("1", {"KEY_PREFIX": "p" * 512}, "KEY_PREFIX must be shorter"),
        ("1", {"OPTIONS": ["timeout"]}, "OPTIONS is a dict, not list"),
        ("1", {"OPTIONS": {"MAX_ENTRIES": 5}}, "unknown key 'MAX_ENTRIES'; known are token, "),
        ("1", {"OPTIONS": {"IGNORE_EXCEPTIONS": True}}, "'IGNORE_EXCEPTIONS'; write 'ignore_exceptions'"),
        ("1", {"OPTIONS": {"timeout": "5"}}, "timeout is a number of seconds, not str"),
        ("1", {"OPTIONS": {"timeout": 0}}, "timeout must be above 0"),
        ("1", {"OPTIONS": {"database": True}}, "database is a whole number, not bool"),
        ("1", {"OPTIONS": {"database": 16}}, "database is a number from 0 to 15"),
        ("1", {"OPTIONS": {"near": ["flags:"]}}, "near is True or False, for all keys of the alias, not list"),
        ("1", {"OPTIONS": {"near": True, "near_bytes": 0}}, "near_bytes is a number of bytes"),
        ("1", {"OPTIONS": {"token": b"secret"}}, "token is a string, not bytes$"),
    ],
)
def test_a_bad_setting_is_named(location, params, message):
    with pytest.raises(ImproperlyConfigured, match=message):
        ZephyrCache(location, params)


def test_the_backends_of_all_threads_share_a_client_unless_their_settings_differ():
    same = {"BACKEND": BACKEND, "LOCATION": ["127.0.0.1:1", "127.0.0.1:2"]}
    changes = [{"LOCATION": "127.0.0.1:1"}, {"OPTIONS": {"database": 1}}, {"OPTIONS": {"token": "other"}}]
    changes += [{"OPTIONS": {"near": True}, "KEY_PREFIX": prefix} for prefix in "xy"]
    caches = CacheHandler(
        {"a": same, "b": same | {"VERSION": 2}} | {f"c{n}": same | change for n, change in enumerate(changes)}
    )
    together = threading.Barrier(4)
    with ThreadPoolExecutor(4) as pool:
        found = list(pool.map(lambda name: (together.wait(WAIT_MAX_S), caches[name])[1], "aabb"))
    assert (len(set(found)), len({backend._client for backend in found})) == (4, 1)
    assert len({backend._client for backend in caches.all()}) == 6


def test_the_number_of_shared_clients_is_bounded(monkeypatch):
    monkeypatch.setattr(django_settings, "_clients", {})
    monkeypatch.setattr(django_settings, "CLIENTS_MAX", 2)
    clients = [ZephyrCache(str(port), {})._client for port in (1, 2, 3)]
    assert list(django_settings._clients.values()) == clients[1:]


def test_the_end_of_a_request_keeps_the_connection(alias, monkeypatch):
    alias().set("k", 1)
    alias().close()
    asyncio.run(alias().aclose())
    fail(monkeypatch, "_connect", AssertionError("a new connection"))
    assert alias().get("k") == 1


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_a_forked_worker_counts_beside_its_parent(backend):
    backend.set("n", 0)
    if not (child := os.fork()):
        try:
            [backend.incr("n") for _ in range(10)]
        finally:
            os._exit(0)
    [backend.incr("n") for _ in range(10)]
    os.waitpid(child, 0)
    assert backend.get("n") == 20


def test_an_alias_without_a_location_follows_the_redirection_of_tests(lone_node, cache):
    backend = ZephyrCache("", {"OPTIONS": {"timeout": WAIT_MAX_S}})
    with redirect(lone_node.http):
        backend.set("k", 5)
    assert cache.get(":1:k") == b"5"


# --- the near cache ---


@pytest.fixture
def outdated(alias, cache, monkeypatch):
    """Return a near backend whose copies say that `k` is 1 and `gone` is missing. The cluster has 2 and 3."""
    backend = alias(near=True, KEY_PREFIX="near")
    backend.set_many({"k": 2, "gone": 3})
    copies = {b"near:1:k": b"1", b"near:1:gone": None}

    def find(_copies, key, *_):
        return SimpleNamespace(body=copies[key]) if key in copies else None

    monkeypatch.setattr("zephyr.client._near.copies.Copies.find", find)
    block_until(lambda: backend.get("k") == 1)
    yield SimpleNamespace(backend=backend, copies=copies)
    backend._client.close()


@pytest.mark.parametrize("form", ["", "a"], ids=["plain", "async"])
@pytest.mark.parametrize(
    ("name", "arguments", "result"),
    [
        ("get", ["k"], 1),
        ("get", ["gone", "default"], "default"),
        ("get_many", [["k", "gone"]], {"k": 1}),
        ("get_many", [["k", "gone", "unknown"]], {"k": 1}),
        ("has_key", ["k"], True),
        ("has_key", ["gone"], False),
        ("get_or_set", ["k", 9], 1),
        # The others see what the cluster has.
        ("get_or_set", ["gone", 9], 3),
        ("add", ["gone", 9], False),
        ("add", ["gone", 9, 0], False),
        ("touch", ["gone"], True),
        ("delete", ["gone"], True),
        ("incr", ["k"], 3),
        ("decr", ["gone"], 2),
        ("incr_version", ["gone"], 2),
    ],
)
def test_only_plain_reads_take_copies(name, arguments, result, form, outdated):
    found = getattr(outdated.backend, form + name)(*arguments)
    assert (asyncio.run(found) if form else found) == result


def test_the_methods_of_django_redis_take_no_copies(outdated):
    backend = outdated.backend
    assert [backend.ttl("gone") > 0, backend.persist("gone"), backend.keys("g*")] == [True, True, ["gone"]]


def test_the_function_of_get_or_set_takes_no_copies(outdated):
    backend = outdated.backend
    assert backend.get_or_set("a", lambda: backend.get("k")) == 2
    assert asyncio.run(backend.aget_or_set("b", lambda: backend.get("k"))) == 2


def test_an_alias_without_near_takes_no_copies_of_the_same_keys(outdated, alias):
    assert alias(KEY_PREFIX="near").get("k") == 2


async def test_an_async_hit_needs_no_thread(outdated, monkeypatch):
    backend = outdated.backend
    monkeypatch.setattr("zephyr.client.django.sync_to_async", None)
    assert [await backend.aget("k"), await backend.aget_or_set("k", 9), await backend.ahas_key("k")] == [1, 1, True]
    assert await backend.aget_many(["k", "gone"]) == {"k": 1}


@async_unsafe
def query(result):
    return result


class Queried:
    def __reduce__(self):
        return query, ("row",)


async def test_code_that_needs_the_database_stays_off_the_event_loop(outdated):
    backend = outdated.backend
    outdated.copies[b"near:1:row"] = pickle.dumps(Queried())
    assert await backend.aget("row") == "row"
    assert await backend.aget_many(map(query, ["k"])) == {"k": 1}
    backend.key_func = lambda key, prefix, version: query(f"{prefix}:{version}:{key}")
    assert await backend.ahas_key("k")


SETTINGS = """
import sys, django.conf
{settings}
{pages}
for alias in CACHES.values():
    alias["LOCATION"] = sys.argv[1]
django.conf.settings.configure(CACHES=CACHES, SESSION_ENGINE=SESSION_ENGINE, SESSION_CACHE_ALIAS=SESSION_CACHE_ALIAS)
from django.contrib.sessions.backends.cache import SessionStore
from django.core.cache import caches

flags = caches["pages"].get_or_set("flags", {{"dark": True}})
session = SessionStore()
session["user"] = 7
session.create()
while (copies := caches["pages"]._from_copies(["flags"], None)) is None:
    caches["pages"].get("flags")
print(flags, copies["flags"])
caches["pages"].clear()
caches["default"].clear()
print(caches["pages"].get("flags"), SessionStore(session.session_key)["user"])
"""


def test_the_settings_of_the_manual_keep_copies_of_flags_beside_sessions(lone_node, cache, tmp_path):
    settings = python_example("docs/web-application.md", "Django")
    pages = python_example("docs/web-application.md", "An alias for pages and flags")
    output = run(sys.executable, "-c", SETTINGS.format(settings=settings, pages=pages), lone_node.http, cwd=tmp_path)
    assert output == "{'dark': True} {'dark': True}\nNone 7\n"


SWITCHED = """
import sys
from django.conf import settings
{settings}
CACHES["default"].update(BACKEND="zephyr.client.django.ZephyrCache", LOCATION=sys.argv[1])
settings.configure(CACHES=CACHES)
from django.core.cache import cache
from zephyr.client import Client
Client(sys.argv[1], database=1).set("shop:1:copied", "7", ttl=60)
print(cache.get("copied"))
"""


def test_the_settings_for_a_switch_find_a_key_in_the_database_of_the_old_url(lone_node, cache, tmp_path):
    settings = python_example("docs/web-application.md", "Switching from Redis")
    assert run(sys.executable, "-c", SWITCHED.format(settings=settings), lone_node.http, cwd=tmp_path) == "7\n"
