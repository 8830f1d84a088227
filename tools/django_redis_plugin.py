"""A pytest plugin that runs django-redis's tests on our Django backend (`tools.django_redis_suite`).

It replaces their `conftest.py`. Each test that cannot pass must fail for a difference that the manual names
(docs/python-reference.md#zephyrcache).
"""

import os
import re
from collections.abc import Iterator
from importlib import import_module
from types import SimpleNamespace
from typing import Any

import django
import pytest
from django.conf import settings as django_settings
from django.core.cache import cache as default_cache

from zephyr.client.django import ZephyrCache

DIFFERENCES = {
    "there are no methods for sets, sorted sets and hashes": (
        r"test_(h(set|del|len|keys|exists)|hash_(?!key_structure)|inter|s(add|card|diff|i|m|pop|rand|rem|scan|union))",
        AttributeError,
        "'Backend' object has no attribute '[hs]",
    ),
    "there is no pexpire, expire_at or pexpire_at": (
        r"test_(pexpire|expire_at)",
        AttributeError,
        "'Backend' object has no attribute 'p?expire",
    ),
    "counters have 64 bits": (r"test_(incr|incr_no_timeout|incr_ignore_check|decr)$", OverflowError, "64 bits"),
    "delete_many returns None": (r"test_delete_many(_generator)?$", AssertionError, r"bool\(None\)"),
    "there is no cache.client, whose calls it checks": (
        r"test_(delete_pattern_with_|close_client|close_with_signal)",
        AssertionError,
        "called",
    ),
    "there is no cache.client, which leads to a Redis connection": (
        r"test_(custom_key_function|hash_key_structure|set_call_empty_pipeline|primary_replica_switching)",
        AttributeError,
        "get_client",
    ),
}
"""For each difference: the names of its tests, the error that they must end with, and some of its text."""


class Backend(ZephyrCache):
    """Many tests look at `client`, only to tell django-redis's variants apart. This is none of them."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self.client = SimpleNamespace(_serializer=None, close=None, _has_compression_enabled=bool)


def pytest_configure() -> None:
    """Give the aliases of their settings our backend."""
    alias = {"BACKEND": f"{__name__}.Backend", "LOCATION": os.environ["SUITE_URL"], "OPTIONS": {"database": 1}}
    prefixed = alias | {"KEY_PREFIX": "test-prefix"}
    django_settings.configure(CACHES={"default": alias, "sample": alias, "with_prefix": prefixed})
    django.setup()


def pytest_collection_modifyitems(items: list[pytest.Function]) -> None:
    """Keep all of `test_backend.py`. Some tests of the options build django-redis's own backend, and are left out."""
    items[:] = [item for item in items if "omit_exceptions" not in item.name]
    for item in items:
        for reason, (names, error, text) in DIFFERENCES.items():
            if re.match(names, item.name):
                item.add_marker(
                    pytest.mark.xfail(reason=reason, raises=pytest.RaisesExc(error, match=text), strict=True)
                )


@pytest.fixture
def settings() -> Iterator[Any]:
    """Yield settings whose changes last for one test."""
    wrapper = import_module("tests.settings_wrapper").SettingsWrapper()
    yield wrapper
    wrapper.finalize()


@pytest.fixture
def cache() -> Iterator[Any]:
    """Yield the default alias, and clear it afterwards."""
    yield default_cache
    default_cache.clear()
