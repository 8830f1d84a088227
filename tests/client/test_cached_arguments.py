"""Which arguments share a key, and what `key` and `invalidate` take. None of these tests sends a request."""

import dataclasses
import functools
import inspect
import ipaddress
import itertools
import pathlib
import typing
import zoneinfo
from datetime import UTC, date, datetime, time, timedelta, timezone, tzinfo
from decimal import Decimal
from typing import NamedTuple

import dateutil.tz
import msgspec
import pydantic
import pydantic.v1
import pytest
import pytz
from hypothesis import given
from hypothesis import strategies as st

from tests.support.clients.lone_client import released_client
from zephyr.client import Client

NOON = datetime(2026, 7, 1, 12)  # noqa: DTZ001


def one(value): ...


key_of = Client("1").cached()(one).key


def parsed(text):
    return pydantic.TypeAdapter(datetime).validate_python(text)


class Eastern(tzinfo):
    """Like the example in Python's manual, it tells its offset of winter if it gets no date."""

    def utcoffset(self, moment):
        return timedelta(hours=-4 if moment and moment.month == 7 else -5)


class NeedsDate(tzinfo):
    def utcoffset(self, moment):
        return timedelta(minutes=moment.month)


@dataclasses.dataclass
class Filter:
    least: object = 0
    hidden: str = dataclasses.field(default="", repr=False, compare=False)

    @functools.cached_property
    def summary(self):
        return object()


@dataclasses.dataclass
class Derived:
    given: dataclasses.InitVar[int]

    def __post_init__(self, given):
        self._kept = given


@dataclasses.dataclass(slots=True)
class Slotted:
    least: int = 0


class Struct(msgspec.Struct):
    least: int = 0


class Pair(NamedTuple):
    least: int = 0


class Model(pydantic.BaseModel, extra="allow"):
    least: object = 0
    password: pydantic.SecretStr = pydantic.Field(pydantic.SecretStr(""), exclude=True)
    _private: int = 0


class OldModel(pydantic.v1.BaseModel):
    least: int = 0


@dataclasses.dataclass
class Login:
    tenant: str

    def get_secret_value(self):
        return "equal"


class Generic(pydantic.BaseModel, typing.Generic[typing.AnyStr]): ...


class Moment(datetime): ...


def with_private(number):
    model = Model()
    model._private = number
    return model


DIFFERENT = [
    *(NOON, NOON.replace(tzinfo=UTC), parsed("2026-07-01T12:00+02:00"), parsed("2026-07-01T10:00Z")),
    *(pytz.timezone(name).localize(NOON) for name in ("Europe/Berlin", "Europe/Paris", "America/New_York")),
    NOON.replace(tzinfo=pytz.timezone("Europe/Berlin")),  # Its offset is that of 1893.
    *(NOON.replace(tzinfo=zone) for zone in (Eastern(), NeedsDate(), timezone(timedelta(hours=-5)))),
    *(NOON.replace(tzinfo=dateutil.tz.tzoffset(name, 3600)) for name in ("A", "B", None)),
    *(datetime(2026, 10, 25, 2, 30, fold=fold, tzinfo=dateutil.tz.gettz("Europe/Berlin")) for fold in (0, 1)),
    *(time(12, tzinfo=zone) for zone in (None, pytz.utc, pytz.timezone("Asia/Tokyo"), pytz.timezone("Asia/Seoul"))),
    *(UTC, zoneinfo.ZoneInfo("Asia/Tokyo"), pytz.timezone("Asia/Seoul")),
    *("a", "path('a')", pathlib.Path("a"), pathlib.PureWindowsPath("a"), pathlib.Path("{a}")),
    *(Filter(), Filter(1), Filter("1"), Filter(Filter()), Filter(hidden="a"), Filter(hidden="b"), Filter, Slotted),
    *(Derived(1), Derived(2), Slotted(), Slotted(1), Struct(), Struct(1), Pair(), Pair(1), (0,), {"least": 0}),
    *(Model(), Model(least=1), Model(extra=1), Model(**{"{": 1}), with_private(1), OldModel(), OldModel(least=1)),
    *(Model(password=word) for word in ("a", "b")),
    *(pydantic.SecretStr("a"), pydantic.SecretStr("b"), pydantic.SecretBytes(b"a"), pydantic.v1.SecretStr("c")),
    *(Login("a"), Login("b"), Moment(2026, 7, 1, 12), Moment(2026, 7, 1, 12, tzinfo=pytz.utc)),
    *(Generic[type("User", (Model,), {"__module__": module})] for module in ("v1", "v2")),
    *(pydantic.Secret[int](1), pydantic.Secret[int](2)),
    *(pydantic.HttpUrl("http://a"), pydantic.HttpUrl("http://b"), pydantic.PostgresDsn("postgres://me:a@h/d")),
    *(ipaddress.ip_address("10.0.0.1"), ipaddress.ip_interface("10.0.0.1/8"), ipaddress.ip_address("::1")),
]


def test_different_values_have_different_keys_without_a_hash_tag():
    keys = [key_of(shape(value)) for value in DIFFERENT for shape in (lambda x: x, lambda x: [x], lambda x: {1: x})]
    assert sorted(set(keys)) == sorted(keys)
    assert not [key for key in keys if b"{" in key or b" at 0x" in key]


@pytest.mark.parametrize(
    ("text", "zones"),
    [
        ("2026-07-01T12:00Z", [UTC, pytz.utc, dateutil.tz.UTC]),
        (
            "2026-07-01T12:00+02:00",
            [timezone(timedelta(hours=2)), pytz.FixedOffset(120), dateutil.tz.tzoffset(None, 7200)],
        ),
    ],
)
def test_a_time_from_a_request_is_invalidated_with_any_class_of_its_fixed_zone(text, zones):
    assert {key_of(NOON.replace(tzinfo=zone)) for zone in zones} == {key_of(parsed(text))}


def test_a_named_zone_and_a_path_have_forms_that_no_machine_or_version_changes():
    berlin = key_of(NOON.replace(tzinfo=dateutil.tz.gettz("Europe/Berlin")))
    assert berlin == key_of(pytz.timezone("Europe/Berlin").localize(NOON))
    assert berlin.endswith(b",'CEST','Europe/Berlin'))")
    assert key_of(pathlib.Path("/a/b")) == b"tests.client.test_cached_arguments.one(value=path('/a/b'))"
    assert (
        key_of(Slotted(1))
        == b"tests.client.test_cached_arguments.one(value=tests.client.test_cached_arguments.Slotted(least=1))"
    )


def test_equal_records_keep_one_key_when_a_cached_property_is_read_or_a_default_is_given():
    used = Filter()
    assert used.summary
    assert (key_of(used), key_of(Model(least=0))) == (key_of(Filter()), key_of(Model()))


@pytest.mark.parametrize(
    "value",
    [pydantic.SecretStr("fish"), Model(password="fish"), Filter(hidden="fish"), pydantic.AnyUrl("a://me:fish@h")],  # noqa: S106
)
def test_a_secret_is_not_in_its_key(value):
    assert b"fish" not in key_of([value])


def test_a_record_with_a_part_that_has_no_form_is_refused():
    endless = Filter()
    endless.least = endless
    for value in (
        Filter(object()),
        Model(least=object()),
        endless,
        dataclasses.make_dataclass("L", [], bases=(list,))(),
    ):
        with pytest.raises(TypeError, match=r"argument value of .* key=, or name it in ignore="):
            key_of(value)


# --- generated signatures -------------------------------------------------------------------------------

VALUES = st.sampled_from(
    [0, 1, "a", "{", b"b", 1.5, (1, "x"), {"k": [None]}, Decimal("1.0"), date(2026, 1, 2), NOON.replace(tzinfo=UTC),
     NOON.replace(tzinfo=zoneinfo.ZoneInfo("Asia/Tokyo")), Filter(1), parsed("2026-07-01T12:00+02:00")]
)  # fmt: skip
KINDS = {"function": "", "instance": "", "class": "@classmethod", "static": "@staticmethod"}


@st.composite
def calls(draw):
    """Return a parameter list, the names to ignore, and the arguments of a call."""
    only, plain, named = (list(names[: draw(st.integers(0, 2))]) for names in ("ab", "cd", "ef"))
    positional, has_args, has_kwargs = only + plain, draw(st.booleans()), draw(st.booleans())
    required = positional[: draw(st.integers(0, len(positional)))] + [name for name in named if draw(st.booleans())]
    texts = [name if name in required else f"{name}=7" for name in (*positional, *named)]
    star = ["*args"] if has_args else ["*"] * bool(named)
    parts = [*texts[: len(only)], *["/"] * bool(only), *texts[len(only) : len(positional)], *star]
    parts += [*texts[len(positional) :], *["**kwargs"] * has_kwargs]
    count = draw(st.integers(len(set(only) & set(required)), len(positional) + 2 * has_args))
    keywords = [name for name in (*positional[count:], *named, *["z"] * has_kwargs) if name not in only]
    kwargs = {name: draw(VALUES) for name in keywords if name in required or draw(st.booleans())}
    ignored = [name for name in (*positional, *named, *["z"] * has_kwargs) if draw(st.integers(0, 5)) == 5]
    return parts, ignored, [draw(VALUES) for _ in range(count)], kwargs


def define(package, kind, first, parts, **options):
    """Return a cached function as its callers reach it, its owner as a tuple, and the keys that its client gets."""
    client, keys = package.Client("1"), []
    client._get_or_set = client.delete = lambda key, *_: keys.append(key)
    head = ", ".join([first] * (kind in ("instance", "class")) + parts)
    lines = [KINDS[kind], "@cached", f"def load({head}): ..."]
    if kind != "function":
        lines = ["def make():", " class Shop:", *(f"  {line}" for line in lines), " return Shop", "Shop = make()"]
    names = {"cached": client.cached(**options), "__name__": "shop"}
    exec("\n".join(lines), names)  # noqa: S102
    if kind == "function":
        return names["load"], (), keys
    shop = type("Branch", (names["Shop"],), {})()
    return shop.load, {"instance": (shop,), "class": (type(shop),), "static": ()}[kind], keys


@given(calls(), st.sampled_from([*KINDS]), st.sampled_from(["self", "cls", "this"]))
def test_a_call_key_and_invalidate_agree_and_need_the_instance_or_class(call, kind, first):
    parts, ignored, args, kwargs = call
    load, owner, keys = define(
        inspect.getmodule(Client), kind, first, parts, ignore=ignored + [first] * (kind == "instance")
    )
    load(*args, **kwargs)
    load.invalidate(*owner, *args, **kwargs)
    assert keys[:2] == [load.key(*owner, *args, **kwargs)] * 2
    positional = [part[0] for part in parts if part[0] in "abcd"]
    assert len(keys) == 2 or set(positional[: len(args)]) & set(ignored)
    if owner:
        with pytest.raises(TypeError, match="is a method, so pass its"):
            load.invalidate(*args, **kwargs)
    for name in kwargs:
        assert (load.key(*owner, *args, **kwargs | {name: "other"}) == keys[0]) == (name in ignored)
    assert load.key(*owner, *args, **{name: kwargs[name] for name in kwargs if name not in ignored}) == keys[0]


@given(calls(), st.sampled_from([*KINDS]), st.booleans())
def test_each_call_that_has_a_key_in_the_last_release_keeps_it(call, kind, has_key):
    parts, _, args, kwargs = call
    skipped, first = int(kind in ("instance", "class")), "cls" if kind == "class" else "self"
    options = {"key": lambda *given, **named: repr((given[skipped:], named))} if has_key else {}
    (old, _, old_keys), (new, owner, keys) = (
        define(package, kind, first, parts, **options) for package in (released_client(), inspect.getmodule(Client))
    )
    try:
        old(*args, **kwargs)
    except TypeError:
        assert not has_key
    else:
        new(*args, **kwargs)
        assert keys == old_keys == [new.key(*owner, *args, **kwargs)]


@pytest.mark.parametrize("ignore", ["a,b", "a b", ["a", "b"], ("b", "a"), {"a", "b"}])
def test_ignored_arguments_may_have_any_value_and_be_left_out_of_an_invalidation(ignore):
    load, _, _ = define(inspect.getmodule(Client), "function", "", ["number", "a", "b"], ignore=ignore)
    assert {load.key(1), load.key(1, object(), object()), load.key(b=object(), number=1)} == {b"shop.load(number=1)"}
    with pytest.raises(TypeError, match="missing a required argument: 'number'"):
        load.key(a=1)


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(
    ("parameters", "args", "kwargs", "removed"),
    [
        ("a, page=1", [2], {}, ["page=1", "page=2"]),
        ("a, page=1", [1], {}, ["page=1"]),
        ("a, page=1", [object()], {}, ["page=1"]),
        ("a, page=1", [None, 2], {}, ["page=2"]),
        ("a, page=1", [None], {"page": 2}, ["page=2"]),
        ("a, b, page=1", [object(), 2], {}, ["page=1", "page=2"]),
        ("a, b, page=1", [2], {"b": 0}, ["page=1", "page=2"]),
        ("shop, a, /, page=1, b=0", [7, 2], {}, ["shop=7,page=1", "shop=7,page=2"]),
        ("a, shop: str, page: int = 1", ["x", 2], {}, ["shop=2,page=1", "shop='x',page=2"]),
        ("a, *ids", [1, 2], {}, ["ids=tuple(2)", "ids=tuple(1,2)"]),
    ],
)
def test_an_invalidation_removes_each_key_that_it_can_mean(kind, parameters, args, kwargs, removed, *, caplog):
    parts = [parameters, "**rest"]
    load, owner, keys = define(inspect.getmodule(Client), kind, "self", parts, ignore="self a b rest")
    load.invalidate(*owner, *args, **kwargs)
    assert ([key.decode().partition("(")[2][:-1] for key in keys], caplog.messages) == (removed, [])


@pytest.mark.parametrize("options", [{}, {"key": lambda pk: repr(pk)}])  # noqa: PLW0108
@pytest.mark.parametrize(
    ("annotation", "fitting", "warnings"),
    [
        *((kind, 1, 1) for kind in (int, "int", float, "typing.Annotated[int, 0]", typing.NewType("Id", int))),
        *((kind, None, 1) for kind in (int | None, "typing.Optional[date]", typing.Literal[1], list[int], Decimal)),
        *((kind, 1, 0) for kind in (int | str, typing.Any, "Unknown", "any text", typing.SupportsInt, Filter, [1])),
    ],
)
def test_an_argument_that_contradicts_a_simple_annotation_warns_once(annotation, fitting, warnings, options, caplog):
    def load(pk=None): ...

    client = Client("1")
    client._get_or_set = client.delete = lambda *_: None
    key = client.cached(**options)(load).key("fish")
    load.__annotations__["pk"] = annotation
    for use in (lambda f, pk: f(pk), lambda f, pk: f(pk=pk), lambda f, pk: f.invalidate(pk)):
        cached = client.cached(**options)(load)
        caplog.clear()
        use(cached, fitting)
        assert not caplog.messages
        for _ in range(2):
            use(cached, "fish")
            assert len(caplog.messages) == caplog.text.count("the argument pk of") == warnings
        assert (cached.key("fish"), "fish" in caplog.text) == (key, False)


def test_a_class_method_takes_its_class_or_an_instance_and_a_namespace_takes_nothing():
    cached = Client("1").cached

    class Shop:
        @classmethod
        @cached()
        def rate(cls, currency="EUR"): ...

        @classmethod
        @cached(key=lambda _, currency: currency)
        def __fee(cls, currency="EUR"): ...

        fee = __fee

        @cached()
        def row(number, page=1): ...  # noqa: N805

    assert (
        Shop.rate.key(Shop, "USD")
        == Shop().rate.key(Shop(), "USD")
        != Shop.rate.key(type("Branch", (Shop,), {}), "USD")
    )
    assert (Shop.fee.key(None, "USD"), Shop.row.key(1)[-21:]) == (b"USD", b".row(number=1,page=1)")
    assert Shop.fee.key(..., "USD") == b"USD"
    missing = itertools.product((Shop.rate, Shop.fee), ((), ("USD",)))
    for method, arguments in (*missing, (Shop.rate, (None,)), (Shop.rate, (int, "USD"))):
        with pytest.raises(TypeError, match="pass its class first"):
            method.invalidate(*arguments)
    with pytest.raises(TypeError, match="put @classmethod above cached"):
        cached()(classmethod(one))
