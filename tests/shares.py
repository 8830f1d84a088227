"""`--share K/N` runs one of N shares of the selected tests. Any N numbers in a row cover them all.

A test that is only `slow`, and not `thorough`, is in every share.
"""

import re
from zlib import crc32

import pytest


def pytest_addoption(parser):
    parser.addoption("--share", metavar="K/N", help="run only share K of N; K counts modulo N")


def is_only_slow(item):
    return {"slow", "thorough"} & {mark.name for mark in item.iter_markers()} == {"slow"}


def pytest_collection_modifyitems(config, items):
    if config.option.share is None:
        return
    match = re.fullmatch(r"(\d+)/([1-9]\d*)", config.option.share)
    if match is None:
        raise pytest.UsageError(f"--share is {config.option.share!r}; write it like 1/2")
    number, count = map(int, match.groups())
    is_taken = {item: is_only_slow(item) or crc32(item.nodeid.encode()) % count == number % count for item in items}
    config.hook.pytest_deselected(items=[item for item in items if not is_taken[item]])
    items[:] = [item for item in items if is_taken[item]]
