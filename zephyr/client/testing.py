"""Keeps an application's tests away from its real cluster (docs/python.md#testing)."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

from zephyr.client._near.process import caches
from zephyr.client.urls import REDIRECTS, parse_urls


@contextlib.contextmanager
def redirect(url: str) -> Iterator[None]:
    """Within the block, all clients that were given no URL use this one, whenever they were made. Raises ValueError."""
    urls = parse_urls(url)
    REDIRECTS.append(urls)
    try:
        _drop_copies()
        yield
    finally:
        REDIRECTS[:] = [other for other in REDIRECTS if other is not urls]
        _drop_copies()


def _drop_copies() -> None:
    for cache in caches():
        cache.close()
