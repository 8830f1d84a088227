"""`typed=True` changes no result, and stores what 0.6.0 stored correctly. None of these tests sends a request."""

import collections
import dataclasses
import enum
import functools
import ipaddress
import itertools
import pathlib
import re
import sys
import threading
import uuid
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from fractions import Fraction
from importlib import import_module
from types import SimpleNamespace
from typing import Annotated, Any, Generic, NamedTuple, TypeVar
from zoneinfo import ZoneInfo

import attrs
import msgspec
import pydantic
import pytest
from typing_extensions import TypedDict

import zephyr.client
from tests.support.clients.lone_client import released_client

DAY, NOON, ID = date(2026, 5, 1), datetime(2026, 5, 1, 12, tzinfo=UTC), uuid.UUID(int=171)
Item = TypeVar("Item")


class Outcome(NamedTuple):
    result: object
    stored: str | None = None
    error: type | None = None


def outcome(package, annotation, result):
    """Return what the caller gets. If something is stored, a miss and a hit both decode that."""

    def load() -> annotation: ...

    typed = import_module(f"{package.__name__}._typed")
    try:
        serializer = typed.TypedJson(load, "load")
        stored = serializer.dumps(result)
    except typed.UnstorableError as error:
        return Outcome(error.result)
    except (TypeError, AttributeError, KeyError) as error:
        return Outcome(None, error=type(error))
    return Outcome(serializer.loads(stored), stored)


def today(annotation, result):
    return outcome(zephyr.client, annotation, result)


def released(annotation, result):
    return outcome(released_client("284a5ee9"), annotation, result)


@pytest.fixture(params=["pydantic", "msgspec"])
def library(request, monkeypatch):
    if request.param == "msgspec":
        monkeypatch.setitem(sys.modules, "pydantic", None)
    return request.param


# --- generated records ----------------------------------------------------------------------------------


class Level(enum.IntEnum):
    LOW = 1


FIELDS = [
    (str, "a"), (list[int], [1]), (Any, DAY), (Any, Level.LOW), (int, 3), (float, -0.0), (Decimal, Decimal("1.50")),
    (Any, (1,)), (Any, {1: 2}), (date, DAY), (str | date, DAY), (bytes, b"\xff"), (Level, Level.LOW),
    (float, float("inf")), (dict[str, Any], {"a": collections.Counter("a")}),
]  # fmt: skip
EQUALITIES = [{"__eq__": lambda *_: True}, {}, {"__eq__": lambda *_: False}, {"__eq__": lambda *_: {}["eq"]}]
SHAPES = [(lambda kind: kind, lambda item: item), (lambda kind: dict[str, list[kind]], lambda item: {"a": [item]})]


def keep(self):
    return self


def count(self):
    self.runs += 1
    return self


def reset(self):
    self.runs = 0
    return self


def as_model(members, validator, alias):
    members |= {"value": pydantic.Field(alias=alias), "check": pydantic.model_validator(mode="after")(validator)}
    model = type("Record", (pydantic.BaseModel,), members)
    return model, lambda value: model(**{alias or "value": value})


def as_struct(members, validator, alias):
    members |= {"value": msgspec.field(name=alias), "__post_init__": validator}
    return (type(msgspec.Struct)("Record", (msgspec.Struct,), members),) * 2


def as_dataclass(members, validator, alias):
    members |= {"__post_init__": validator, "runs": dataclasses.field(default=0, compare=False)}
    return (dataclasses.dataclass(type("Record", (), members), slots=bool(alias)),) * 2


@pytest.mark.parametrize("step", [23, 1])
def test_a_generated_record_arrives_unchanged_and_is_stored_as_before_if_that_was_right(library, step):
    families = [as_struct, as_dataclass] + [as_model] * (library == "pydantic")
    cases = itertools.product(families, FIELDS, EQUALITIES, (keep, count, reset), (None, "Value"), SHAPES)
    seen = set()
    for family, (kind, value), equality, validator, alias, (annotate, shape) in itertools.islice(cases, 0, None, step):
        members = {"__annotations__": {"value": kind, "runs": int}, "runs": 0, "__module__": __name__, **equality}
        record, make = family(members, validator, alias)
        results = [shape(count(make(value))) for _ in range(2)]
        expected = repr(results[0])
        old, new = released(annotate(record), results[0]), today(annotate(record), results[1])
        assert (new.error is TypeError) == (old.error is TypeError), expected
        assert new.error is TypeError or repr(new.result) == expected == repr(results[1])
        assert new.stored or new.error or new.result is results[1]
        if old.stored:
            assert new.stored == (old.stored if repr(old.result) == expected else None), expected
            seen.add(bool(new.stored))
    assert seen == {True, False}


# --- chosen results -------------------------------------------------------------------------------------


class Keyed(TypedDict):
    id: int
    name: str


class Point(NamedTuple):
    x: int
    y: float


@dataclasses.dataclass
class Order:
    total: float = 0
    is_paid: bool = False

    def __post_init__(self):
        self.lines, self.lock, self.itself = [], threading.Lock(), self

    @functools.cached_property
    def summary(self):
        return object()


@attrs.frozen
class Frozen:
    value: Any = attrs.field(eq=False)


class Tagged(msgspec.Struct, tag=True, rename="camel", frozen=True):
    unit_price: float = 0


class Listed(msgspec.Struct, array_like=True):
    id: int


class Page(pydantic.BaseModel, Generic[Item], from_attributes=True):
    item: Item
    _note: str = ""

    def __eq__(self, _):
        return True

    __hash__ = None


class Aliased(pydantic.BaseModel):
    id: int = pydantic.Field(0, validation_alias=pydantic.AliasChoices("pk", "ID"))
    city: str = pydantic.Field("", validation_alias=pydantic.AliasPath("address", "city"))
    name: str = pydantic.Field("", alias="Name")


class Open(pydantic.BaseModel, extra="allow"):
    @pydantic.model_validator(mode="before")
    @classmethod
    def drop(cls, data):
        data.pop("dropped", None)
        return data


def having(value, **attributes):
    for name, item in attributes.items():
        setattr(value, name, item)
    return value


Split = Annotated[list[str], pydantic.BeforeValidator(lambda text: text.split(","))]
EXACT = [
    *(NOON, NOON.astimezone(ZoneInfo("UTC")), time(1), timedelta(1), ID, pathlib.Path("a", "b"), Fraction(1, 3), 1j),
    *(ipaddress.ip_network("10.0.0.0/8"), re.compile("a"), pydantic.HttpUrl("http://a"), Point(1, 2), 10**30),
    *(pydantic.PostgresDsn("postgres://h/d"), Order(), having(Order(), summary=1), Frozen([1]), Tagged(1), Open(a=1)),
    *(collections.deque([1]), collections.OrderedDict(a=1), collections.Counter("a"), frozenset("a"), bytearray(b"a")),
]
CONVERTED = [
    (float, 1), (int, 1.0), (Decimal, 0), (Decimal, 0.1), (Decimal, "1.50"), (Level, 1), (date, "2026-05-01"),
    (datetime, "2026-05-01T12:00:00.000Z"), (timedelta, "PT5S"), (uuid.UUID, ID.hex), (pathlib.Path, "a"),
    (uuid.UUID, type("OfDriver", (uuid.UUID,), {})(int=1)), (pydantic.HttpUrl, "http://a"), (list[int], (1, 2)),
    (list[int], range(3)), (list[int], {1: 2}.values()), (list[int], {8, 1}), (set[int], [2, 1]), (Point, (1, 2)),
    (set[date], ["2026-05-01"]), (dict[str, int], collections.defaultdict(int, a=1)), (Point, {"x": 1, "y": 2}),
    (Keyed, {"name": "a", "id": 1}), (Order, {"total": 1}), (Order, {"total": Decimal("19.90"), "is_paid": 1}),
    (Order, {"total": "19.90"}), (Tagged, {"type": "Tagged", "unitPrice": 0}), (Listed, [1]), (Frozen, {"value": 1}),
    (Aliased, {"pk": 0, "address": {"city": "a"}, "Name": "b"}), (Open, {"copy": 1}), (Page[int], {"item": "7"}),
    (Page[int], Page(item=1)), (Page[int], SimpleNamespace(item=1, _state=0)), (pydantic.RootModel[list[int]], [1]),
    (dict[date, Level], {"2026-05-01": 1}),
]  # fmt: skip
LOSSY = [
    (int, "007"), (int, "7"), (bool, "no"), (int, True), (float, Decimal("1.5")), (float, 2**53 + 1), (datetime, 5),
    (int, Level.LOW), (bytes, "abcd"), (str, type("Markup", (str,), {})("a")), (date, NOON.replace(hour=0)),
    (datetime, NOON.astimezone(ZoneInfo("Europe/Berlin"))), (datetime, NOON.replace(tzinfo=None, fold=1)),
    (datetime, "2026-05-01T12:00:00.123456789Z"), (set[int], [1, 1]), (dict[int, int], {1: 1, "1": 2}),
    (Keyed, {"id": 1, "name": "a", "more": 1}), (Order, {"is_late": False}), (Order, {"total": "007"}),
    (Order, having(Order(), lines=[1])), (Order, having(Order(), more=1)), (Frozen, Frozen(DAY)), (Listed, [1, 2]),
    (Tagged, {"unit_price": 1}), (Aliased, {"pk": 1, "ID": 2}), (Aliased, {"address": {"city": "a", "zip": 1}}),
    (Aliased, {"name": "a"}), (Open, {"dropped": 1}), (Page[int], SimpleNamespace(item=1, more=2)),
    (Page[int], having(Page[int](item=1), _note="a")), (Page[Split], Page[Split](item="a,b")), (Split, ["a"]),
    (Page[pydantic.SecretStr], Page[pydantic.SecretStr](item="fish")), (collections.deque, collections.deque([1], 2)),
    (Annotated[list[int], pydantic.AfterValidator(sorted)], [2, 1]),
    (list, having(type("Rows", (list,), {})(), total=9)),
]  # fmt: skip


def nestings(annotation, result):
    return [(annotation, result), (dict[str, list[annotation]], {"a": [result]})]


def test_a_lossless_result_is_stored_as_before(library):
    for case in [(type(value), value) for value in EXACT] + CONVERTED:
        for annotation, result in nestings(*case):
            new, old = today(annotation, result), released(annotation, result)
            assert repr(new) == repr(old), case
            assert new.stored or library == "msgspec", case


def test_a_result_that_would_change_is_returned_as_it_is(library):
    for case in LOSSY:
        for annotation, result in nestings(*case):
            before, new = repr(result), today(annotation, result)
            if library == "msgspec" and (new.error or hasattr(case[0], "__metadata__")):  # It ignores validators.
                assert new == released(annotation, result)
            else:
                assert (new.result is result, new.stored, repr(result)) == (True, None, before), case


def test_the_items_of_an_iterator_survive_a_lossy_conversion():
    assert today(list[int], iter(["007"])) == Outcome(["007"])
    assert today(Page[list[list[int]]], {"item": iter([iter([1])]), "more": 2}) == Outcome({"item": [[1]], "more": 2})
    assert today(list[Open], iter([{"dropped": 1}])) == Outcome([{"dropped": 1}])


def test_an_iterator_that_breaks_off_gives_its_error_and_no_partial_result():
    def rows():
        yield 1
        raise ConnectionError

    listed = pydantic.BeforeValidator(lambda items: [*items])
    with pytest.raises(ConnectionError):
        today(Annotated[list[int], listed], rows())


def test_a_contradiction_raises_with_a_msgspec_whose_error_is_no_value_error(monkeypatch):
    def convert(*_, **__):
        raise msgspec.ValidationError

    monkeypatch.setattr(msgspec, "ValidationError", type("ValidationError", (Exception,), {}))
    monkeypatch.setattr(msgspec, "convert", convert)
    assert today(Listed, 5).error is TypeError


def test_a_dict_becomes_its_model_even_if_that_cannot_be_stored():
    new = today(Page[pydantic.SecretStr], {"item": "fish"})
    assert (new.result.item.get_secret_value(), new.stored) == ("fish", None)
