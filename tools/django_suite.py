"""`.ci/nightly django-suite` runs Django's own tests for cache backends on ours, unchanged, against three nodes.

The tests come from the source package of the installed version. Django has none for the async forms of a real backend,
so they run again with each call going through its async form, and once more with a near cache. Any failure is an error,
and so is a skipped test without a reason below.
"""

import contextvars
import functools
import sys
import unittest
from collections.abc import Callable, Iterator
from importlib import import_module
from typing import Any

import django
from asgiref.sync import async_to_sync
from django.conf import settings
from django.core.cache import BaseCache, caches
from django.test import TestCase, override_settings
from django.test.runner import DiscoverRunner

from tools.redis_nodes import redis_nodes
from tools.redis_suites import source_of
from zephyr.client.django import ZephyrCache

PASSES_MIN = 223
SKIPPED = dict.fromkeys(
    ("test_cull", "test_zero_cull", "test_cull_delete_when_store_empty"),
    "nodes evict by memory, and not at MAX_ENTRIES; Django skips this for Redis and memcached too",
)
METHODS = [name for name in vars(BaseCache) if hasattr(BaseCache, f"a{name}")]
_is_in_async_form = contextvars.ContextVar("is_in_async_form", default=False)


def _through_async_form(name: str) -> Callable[..., Any]:
    plain = getattr(ZephyrCache, name)

    @functools.wraps(plain)
    def method(self: ZephyrCache, /, *args: Any, **kwargs: Any) -> Any:
        if _is_in_async_form.get():
            return plain(self, *args, **kwargs)
        token = _is_in_async_form.set(True)
        try:
            return async_to_sync(getattr(self, f"a{name}"))(*args, **kwargs)
        except TypeError as error:  # A test expects the name of the plain form.
            raise TypeError(str(error).replace(f".a{name}()", f".{name}()")) from error
        finally:
            _is_in_async_form.reset(token)

    return method


AsyncForms = type("AsyncForms", (ZephyrCache,), {name: _through_async_form(name) for name in METHODS})
PLAIN: dict[str, Any] = {"BACKEND": "zephyr.client.django.ZephyrCache"}
VARIANTS = {
    "Plain": PLAIN,
    "Async": {"BACKEND": f"{__name__}.AsyncForms"},
    "Near": PLAIN | {"OPTIONS": {"near": True}},
}


def _clear_other_prefix(_test: unittest.TestCase) -> None:
    """The tests clear only the default alias, which here leaves the keys of the others."""
    caches["prefix"].clear()


def _cases(urls: list[str]) -> Iterator[type[unittest.TestCase]]:
    tests = import_module("cache.tests")
    for name, variant in VARIANTS.items():
        aliases = tests.caches_setting_for_tests(variant | {"LOCATION": urls}, exclude={"cull", "zero_cull"})
        case = type(name, (tests.BaseCacheTests, TestCase), {"setUp": _clear_other_prefix})
        yield override_settings(CACHES=aliases)(case)
    yield import_module("sessions_tests.tests").CacheSessionTests


def _run(urls: list[str]) -> unittest.TestResult:
    settings.configure(
        CACHES={"default": PLAIN | {"LOCATION": urls}},
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
        INSTALLED_APPS=["django.contrib.sessions", "cache", "sessions_tests"],
        SECRET_KEY="for tests",  # noqa: S106
        USE_TZ=False,
    )
    django.setup()
    runner = DiscoverRunner()
    runner.setup_test_environment()
    runner.setup_databases()
    suite = unittest.TestSuite(map(unittest.defaultTestLoader.loadTestsFromTestCase, _cases(urls)))
    return unittest.TextTestRunner().run(suite)


def main() -> None:
    """Run the tests, and exit with 1 unless they went as expected."""
    source = source_of("django")
    sys.path.append(str(source / "tests"))
    with redis_nodes(source) as nodes:
        result = _run([node.http for node in nodes.values()])
    skipped = sorted({test.id().rpartition(".")[2] for test, _ in result.skipped})
    for name in skipped:
        print(f"{name} is skipped: {SKIPPED.get(name, 'UNEXPLAINED')}")
    passes = result.testsRun - len(result.skipped)
    if passes < PASSES_MIN:
        print(f"At least {PASSES_MIN} tests must pass.")
    sys.exit(0 if result.wasSuccessful() and passes >= PASSES_MIN and set(skipped) <= set(SKIPPED) else 1)


if __name__ == "__main__":
    main()
