"""`typed=True` changes no result, and stores what 0.6.0 stored correctly. None of these tests sends a request."""

import collections
import contextlib
import copy
import dataclasses
import enum
import functools
import io
import ipaddress
import itertools
import json
import logging
import pathlib
import re
import sqlite3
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
from zephyr.client._typed.lossless import is_same

DAY, NOON, ID = date(2026, 5, 1), datetime(2026, 5, 1, 12, tzinfo=UTC), uuid.UUID(int=171)
Item = TypeVar("Item")
VIEW = type({}.values())


class Outcome(NamedTuple):
    result: object
    stored: str | None = None
    error: type | None = None


def typed_module(package):
    return import_module(f"{package.__name__}._typed" + ".serializer" * (package.__name__ == "zephyr.client"))


def serializer_of(package, annotation):
    def load() -> annotation: ...

    return typed_module(package).TypedJson(load, "load")


def outcome(package, annotation, result):
    """Return what the caller gets. If something is stored, a miss and a hit both decode that."""
    typed = typed_module(package)
    try:
        serializer = serializer_of(package, annotation)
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
MANY = 8


def nestings(annotation, result):
    many = [copy.copy(result) for _ in range(MANY)] if not isinstance(result, VIEW) else [result] * MANY
    return [(annotation, result), (dict[str, list[annotation]], {"a": [result]}), (list[annotation], many)]


def test_a_lossless_result_is_stored_as_before(library):
    for case in [(type(value), value) for value in EXACT] + CONVERTED:
        for annotation, result in nestings(*case):
            new, old = today(annotation, result), released(annotation, result)
            assert repr(new) == repr(old), case
            assert new.stored or library == "msgspec", case


@pytest.mark.smoke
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


# --- long lists -----------------------------------------------------------------------------------------


@dataclasses.dataclass(slots=True)
class Slotted:
    value: Any


@dataclasses.dataclass
class Loose:
    value: Any


class Boxed(NamedTuple):
    value: Any


NEAR_MISSES = [
    (1, True), (1, 2), (0.0, -0.0), (Decimal("1.5"), Decimal("1.50")), (None, 0), (DAY, "2026-05-01"),
    (NOON, NOON.astimezone(ZoneInfo("Europe/London"))), ([1], (1,)), ([1], [1, 1]), ([], {}), ({"a": 1}, {"b": 1}),
    ({1: 1}, {True: 1}), ({"a": 1, "b": 2}, {"b": 1, "a": 2}), (Point(1, 2), (1, 2)), ([[1], []], [[], [1]]),
    (Loose(1), having(Loose(1), more=1)), (Page(item=1), having(Page(item=1), _note="a")), (Open(a=1), Open(a=2)),
    (Tagged(1), Tagged(2)), (collections.deque([1]), collections.deque([1], 2)), ({1}, {2}),
]  # fmt: skip


@pytest.mark.smoke
def test_one_changed_item_of_a_long_list_is_found():
    boxes = [lambda item: item, lambda item: [item], lambda item: {"a": item, "b": 1}, Slotted, Loose, Boxed, Frozen]
    for (usual, odd), box, place in itertools.product(NEAR_MISSES, boxes, (0, MANY)):
        old, new = ([box(copy.deepcopy(usual)) for _ in range(MANY + 1)] for _ in range(2))
        assert is_same(old, new), usual
        new[place] = box(odd)
        assert (is_same(old, new), is_same(new, old)) == (False, False), (odd, place)


def test_one_lossy_row_of_many_is_found():
    rows = [{"total": number} for number in range(MANY)]
    assert today(list[Order], rows).stored
    for odd in ({"total": "007"}, {"total": 1, "more": 1}, {"total": 1, "lines": [1]}):
        assert today(list[Order], [*rows, odd]) == Outcome([*rows, odd])


def test_long_lists_with_cycles_are_compared():
    def family(last):
        parent = Loose([])
        parent.value += [Loose((parent, number)) for number in (*range(MANY), last)]
        return parent

    assert (is_same(family(0), family(0)), is_same(family(0), family(1))) == (True, False)


# --- rows -----------------------------------------------------------------------------------------------


class Place(NamedTuple):
    lat: float
    lon: float


class DriverRow(collections.abc.Sequence):
    """Like SQLAlchemy's row, it is no tuple."""

    def __init__(self, names, items):
        self._fields, self._items = names, items

    def __getitem__(self, index):
        return self._items[index]

    def __len__(self):
        return len(self._items)


class Query:
    """It has no length, and is no iterator."""

    def __init__(self, rows):
        self._rows = rows

    def __iter__(self):
        yield from self._rows


def rows_of(*names):
    with contextlib.closing(sqlite3.connect(":memory:")) as database:
        database.row_factory = sqlite3.Row
        selected = database.execute("select 1.5 as {}, 2.5 as {}".format(*names)).fetchone()
    keyed = type("DictRow", (list,), {"keys": lambda _: iter(names), "__slots__": ()})
    return [collections.namedtuple("Row", names)(1.5, 2.5), DriverRow(names, (1.5, 2.5)), selected, keyed([1.5, 2.5])]  # noqa: PYI024


def row_nestings(row):
    return [
        (Place, row), (Place | None, row), (list[Place], [row] * MANY), (dict[str, Place], {"a": row}),
        (tuple[int, Place], (1, row)), (Page[Place], {"item": row}), (Page[Place], SimpleNamespace(item=row)),
        (Page[list[Place]], {"item": Query([row])}), (list[Place], [*[Place(1.5, 2.5)] * MANY, row]),
    ]  # fmt: skip


@pytest.mark.parametrize(
    "names", [("lon", "lat"), ("LON", "LAT"), ("longitude", "latitude"), ("p_lon", "p_lat"), ("lon", "avg_1")]
)
def test_a_row_in_another_order_does_not_become_a_named_tuple(library, names):
    for row in rows_of(*names):
        for annotation, result in row_nestings(row):
            new = today(annotation, result)
            assert new.result is result or new.error is TypeError, (annotation, row)


def test_a_row_whose_names_do_not_contradict_its_order_is_stored_as_before(library):
    named = [*rows_of("lat", "lon"), *rows_of("LAT", "Lon"), *rows_of("MAX", "avg_1")]
    named += [*rows_of("latitude", "longitude"), *rows_of("shop_lat", "shop_lon"), *rows_of("north", "east")]
    for row in [*named, DriverRow(("min(a)", "?column?"), (1.5, 2.5))]:
        for case in [*row_nestings(row), (tuple[float, float], row)]:
            assert today(*case) == released(*case), case
    assert today(Place, rows_of("lat", "lon")[0]) == Outcome(Place(1.5, 2.5), "[1.5,2.5]")


def is_converted(fields, columns):
    annotation = NamedTuple("Result", [(field, int) for field in fields.split()])
    row = DriverRow(tuple(columns.split()), tuple(range(len(columns.split()))))
    return today(annotation, row).stored is not None


@pytest.mark.parametrize(
    ("fields", "columns"),
    [
        ("min_price max_price", "price__min price__max"),
        ("min_price max_price", "min(price) max(price)"),
        ("min_price max_price", "minPrice maxPrice"),
        ("min_price max_price", "PRICE_MIN PRICE_MAX"),
        ("min_price max_price", "price price__max"),
        ("pickup_lat pickup_lon", "pickup_latitude pickup_longitude"),
        ("start_date end_date", "date_start date_end"),
        ("pos_x pos_y pos_z", "x_pos y_pos z_pos"),
        ("address_line1 address_line2", "address1 address2"),
        ("id min_price avg_price max_price", "id price__min price__avg price__max"),
        ("id parent_id", "category_id parent_category_id"),
        ("name author_name", "book_name author__name"),
        ("item_count item_country", "count_of_item country_of_item"),
    ],
)
def test_of_columns_that_share_words_only_the_best_order_is_converted(fields, columns):
    orders = [" ".join(order) for order in itertools.permutations(columns.split())]
    assert [order for order in orders if is_converted(fields, order)] == [columns]


@pytest.mark.parametrize(
    ("fields", "columns"),
    [
        ("id owner_id", "blog_post_id user_id"),
        ("total total_tax", "total_with_tax tax"),
        ("user_name author", "login author_user_name"),
        ("user_count user", "user_count count"),
        ("address1 total", "street count_1"),
        ("q2_total q1_total", "sum_1 sum_2"),
        ("low_price high_price", "price__min price__max"),
    ],
)
def test_columns_that_fit_no_better_in_another_order_are_converted(fields, columns):
    assert is_converted(fields, columns)


def test_a_name_that_looks_generated_counts_if_the_named_tuple_has_it():
    class Address(NamedTuple):
        line_1: str
        line_2: str

    assert today(Address, DriverRow(("line_2", "line_1"), ("b", "a"))).stored is None


def test_the_rows_of_a_cursor_are_compared_although_it_gives_them_once():
    swapped, fitting = rows_of("lon", "lat")[0], rows_of("lat", "lon")[0]
    assert today(list[Place] | None, Query(iter([swapped]))) == Outcome([swapped])
    assert today(list[Place], Query(iter([fitting]))) == Outcome([fitting], "[[1.5,2.5]]")


# --- attributes that are no data ------------------------------------------------------------------------


def test_a_record_that_holds_a_logger_or_a_stream_is_stored(library, monkeypatch):
    log = logging.getLogger(f"{__name__}.held")
    monkeypatch.setattr(log, "handlers", [logging.StreamHandler(io.StringIO())])
    for held in (log, logging.LoggerAdapter(log, {}), log.handlers[0].stream, [log]):

        @dataclasses.dataclass
        class Report:
            total: int

            def __post_init__(self):
                self._log = held  # noqa: B023  # used within this turn

        for case in [*nestings(Report, Report(1)), (Report, {"total": 1})]:
            assert today(*case).stored, (held, case)


def test_a_record_with_what_json_cannot_hold_is_returned_as_it_is(library):
    numbers = iter([1])
    for result in (Loose(logging.getLogger()), having(Loose(1), _numbers=numbers), having(Loose(1), numbers=numbers)):
        new = today(Loose, result)
        assert (new.result is result, new.stored) == (True, None)
    assert [*numbers] == [1]
    assert today(Loose, Loose(iter([1]))).error is TypeError


# --- bytes ----------------------------------------------------------------------------------------------

BINARY = bytes(range(256))


@dataclasses.dataclass
class Blob:
    data: bytes


class KeyedBlob(TypedDict):
    data: bytes


class Upload(pydantic.BaseModel, strict=True):
    data: bytes = pydantic.Field(alias="Data", max_length=len(BINARY))
    at: datetime = NOON.replace(tzinfo=None)
    price: Decimal = Decimal("1.50")
    level: Level = Level.LOW
    limit: float = float("inf")
    place: Place = Place(1.0, 2.0)
    parts: list[Upload] = []


def binary_results(data):
    kinds = [
        (bytes | None, data), (str | bytes, data), (list[bytes], [data, b"", b"abcd"]), (set[bytes], {data}),
        (dict[bytes, int], {data: 1}), (dict[date, bytes], {DAY: data}), (tuple[str, bytes], ("/w==", data)),
        (Blob, Blob(data)), (dict[str, Any], {"$bytes": "/w==", "b": data}), (Upload, Upload(Data=data)),
    ]  # fmt: skip
    return [
        (Blob, Blob(data)), (KeyedBlob, {"data": data}), (Upload, Upload(Data=data, parts=[Upload(Data=data)])),
        (pydantic.RootModel[bytes], pydantic.RootModel[bytes](data)),
        *((Page[kind], Page[kind](item=item)) for kind, item in kinds),
    ]  # fmt: skip


def test_binary_bytes_are_stored_in_a_form_that_older_clients_take_for_a_miss():
    for case in binary_results(BINARY):
        for annotation, result in nestings(*case)[:2]:
            new, old = today(annotation, result), outcome(released_client("76cc7dd4"), annotation, result)
            assert (bool(new.stored), repr(new.result)) == (True, repr(result))
            assert repr(serializer_of(zephyr.client, annotation).loads(new.stored.encode())) == repr(result)
            if old.stored:
                assert new.stored == old.stored
                continue
            for loads in (json.loads, serializer_of(released_client("76cc7dd4"), annotation).loads):
                with pytest.raises(ValueError, match=r"Invalid JSON|Expecting value"):
                    loads(new.stored)


def test_bytes_that_were_stored_as_text_still_are(library):
    stored = 0
    for case in binary_results(b"abcd"):
        for annotation, result in nestings(*case)[:2]:
            if (old := outcome(released_client("76cc7dd4"), annotation, result)).stored:
                new = today(annotation, result)
                assert (new.stored, repr(new.result)) == (old.stored, repr(result))
                stored += 1
    assert stored


def test_bytes_do_not_let_a_lossy_result_be_stored():
    for kind, item in [(pydantic.SecretBytes, BINARY), (Any, DAY), (datetime, NOON.astimezone(ZoneInfo("Asia/Tokyo")))]:
        model = Page[tuple[bytes, kind]]
        assert today(model, model(item=(BINARY, item))).stored is None


def test_the_stored_form_of_binary_bytes_is_no_json_and_stays_readable():
    stored = 'binary:{"data":{"$bytes":"/w=="}}'
    assert today(Blob, Blob(b"\xff")) == Outcome(Blob(b"\xff"), stored)
