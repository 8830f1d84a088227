"""An application that stores each form of the Python client. It runs with the client of any release.

Its names are part of the recorded keys and pickles, so never rename this module or anything that it caches. `release`
is the number of a release, such as 5 for 0.5.0, and selects what that one could store.
"""

import dataclasses
import datetime as dt
import enum
import ipaddress
import json
import pickle
import urllib.parse
import urllib.request
import uuid
from decimal import Decimal
from pathlib import PurePosixPath
from typing import NamedTuple

import msgspec
import pydantic

from zephyr.client import Client

TTL_S = 3600
VALUE_MAX = 1 << 16
"""The node's limit, above which Django's backend compresses a value."""
MOMENT = dt.datetime(2027, 1, 2, 3, 4, 5, 6, dt.UTC)


class Size(enum.Enum):
    SMALL = "s"


class Point(NamedTuple):
    x: int
    y: int


@dataclasses.dataclass
class Order:
    number: int
    placed: dt.datetime
    total: Decimal
    size: Size


@dataclasses.dataclass
class Login:
    user: str
    password: str = dataclasses.field(repr=False)


class Picture(pydantic.BaseModel):
    name: str
    data: bytes


class Row(msgspec.Struct):
    number: int
    data: bytes


ORDER = Order(7, MOMENT, Decimal("9.90"), Size.SMALL)
PLAIN = {"text": "grüße", "bytes": b"\x00\xff", "a key/with ?{}%": b""}
ARGUMENTS = (
    (5, None), (5, True), (5, -7), (5, 1.5), (5, "it's {ü}\\\n"), (5, b"{\xff"), (5, [1, (2, "3")]),
    (5, {"a": {2, 1}, "b": 1}), (5, frozenset("ab")), (5, "long " * 300), (5, Size.SMALL), (5, MOMENT),
    (5, MOMENT.date()), (5, dt.timedelta(hours=1)), (5, Decimal("9.90")), (5, uuid.UUID(int=7)), (6, ORDER),
    (6, Point(1, 2)), (6, Row(1, b"a")), (6, Picture(name="a", data=b"b")), (6, Login("ann", "hidden")),
    (6, pydantic.SecretStr("hidden")), (7, PurePosixPath("/a/b")), (7, ipaddress.ip_network("192.0.2.0/24")),
    (7, pydantic.AnyUrl("https://shop.example/a")), (7, Order), (7, dt.UTC),
)  # fmt: skip
"""Each with the first release that could make a key of it."""
TYPED = (
    (6, list[Order], [ORDER]), (6, Point | None, Point(1, 2)), (6, dict[int, bytes], {1: b"\xff"}),
    (6, Row, Row(1, b"\xff")), (6, Picture, Picture(name="a", data=b"text")),
    (8, Picture, Picture(name="a.png", data=b"\xff\x00")),
)  # fmt: skip
DJANGO = (
    (8, "count", -7), (8, "beyond-64-bits", 1 << 70), (8, "flag", True), (8, "order", ORDER), (8, "k" * 2000, "long"),
    (9, "compressed", "a page " * VALUE_MAX),
)  # fmt: skip


def cached_results(cache, release, compute):
    """Yield what each cached call returns, and what it should. On a miss, it returns `compute` of the latter."""
    if release < 5:
        return
    yield cache.get_or_set("filled", lambda: compute("text"), ttl=TTL_S), b"text"
    for serializer in (json, pickle):
        name = f"filled with {serializer.__name__}"
        yield (
            cache.get_or_set(name, lambda: compute({"a": [1]}), ttl=TTL_S, stale=60, serializer=serializer),
            {"a": [1]},
        )

    for number, (first_release, argument) in enumerate(ARGUMENTS):

        def report(of, page=1, result=number):
            return compute(result)

        if first_release <= release:
            yield cache.cached(ttl=TTL_S)(report)(argument), number

    for number, (first_release, annotation, value) in enumerate(TYPED):

        def typed(number):
            return compute(TYPED[number][2])

        typed.__annotations__ = {"return": annotation}
        if first_release <= release:
            yield cache.cached(ttl=TTL_S, typed=True)(typed)(number), value


def django_values(url, release):
    """Yield each backend with a key and its value."""
    if release < 8:
        return
    from zephyr.client.django import ZephyrCache  # noqa: PLC0415  # Earlier releases lack it.

    for options in ({"VERSION": 2}, {"KEY_FUNCTION": lambda key, _prefix, version: f"{key}.{version}"}):
        backend = ZephyrCache(url, {"KEY_PREFIX": "shop", "TIMEOUT": TTL_S, "OPTIONS": {"timeout": 60}, **options})
        yield from ((backend, key, value) for first_release, key, value in DJANGO if first_release <= release)


def locks(cache, url, release):
    if release < 9:
        return []
    backend, *_ = next(django_values(url, release))
    return [cache.lock("lock", TTL_S), backend.lock("lock", timeout=TTL_S)]


def write(url, release):
    """Store everything, and return the node's entries. One of them is the lease of a fill that has not ended."""
    with Client(url, timeout=60) as cache:
        for key, value in PLAIN.items():
            cache.set(key, value)
        cache.incr("counter", 7)
        for found, expected in cached_results(cache, release, lambda result: result):
            assert found == expected
        for backend, key, value in django_values(url, release):
            backend.set(key, value)
        for lock in locks(cache, url, release):
            assert lock.acquire(token="holder")  # noqa: S106
        if release < 5:
            return entries(cache, url)
        return cache.get_or_set("being filled", lambda: entries(cache, url), serializer=json)


def entries(cache, url):
    """Return each key, as in a URL, with its content type, whether it expires, and its value in Latin-1."""
    found = {}
    for key in sorted(urllib.parse.quote(key, safe="(),=':") for key in cache.scan()):
        with urllib.request.urlopen(f"{url}/kv/{key}") as response:  # noqa: S310
            headers = response.headers
            found[key] = [headers["Content-Type"], "X-Zephyr-Ttl" in headers, response.read().decode("latin-1")]
    return found
