"""A pytest plugin that runs django-redis's tests on our Django backend (`tools.django_redis_suite`).

It replaces their `conftest.py`, and keeps the tests of the methods that our backend shares with theirs.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from importlib import import_module
from typing import Any

import django
import pytest
from django.conf import settings as django_settings
from django.core.cache import cache as default_cache

from zephyr.client.django import ZephyrCache

SHARED = re.compile(r"test_(p?ttl|persist|expire(?!_at)|keys|iter_keys|delete_pattern|lock|custom_key_function)")
_MOCKS = AssertionError, "called once", "it checks the calls of a mock of django-redis's own client class"
CANNOT_PASS = {
    "test_delete_pattern_with_custom_count": _MOCKS,
    "test_delete_pattern_with_settings_default_scan_count": _MOCKS,
    "test_custom_key_function": (AttributeError, "get_client", "its last line needs a raw Redis connection"),
}
"""The error that a test must end with, some of its text, and the reason."""


class Backend(ZephyrCache):
    """The tests look at `client` to tell django-redis's variants apart."""

    client = None


def pytest_configure() -> None:
    """Give the aliases of their settings our backend."""
    alias = {"BACKEND": f"{__name__}.Backend", "LOCATION": os.environ["SUITE_URL"], "OPTIONS": {"database": 1}}
    django_settings.configure(CACHES={"default": alias, "with_prefix": alias | {"KEY_PREFIX": "test-prefix"}})
    django.setup()


def pytest_collection_modifyitems(items: list[pytest.Function]) -> None:
    """Keep the tests of the shared methods. One that cannot pass must fail for its reason."""
    items[:] = [item for item in items if SHARED.match(item.name)]
    for item in items:
        if item.name in CANNOT_PASS:
            error, text, reason = CANNOT_PASS[item.name]
            item.add_marker(pytest.mark.xfail(reason=reason, raises=pytest.RaisesExc(error, match=text), strict=True))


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
