"""The document that describes the API: it is valid, it is complete, and it agrees with the code."""

import json
from collections.abc import Iterator
from typing import Any
from unittest.mock import create_autospec

import pytest
import schemathesis

from tests.support.api.http_server import a_lonely_node, an_api, serving
from zephyr.api import errors
from zephyr.api.admin.assets import PAGE_PATH, assets
from zephyr.api.backend import Backend
from zephyr.api.http import batch, exchanges, openapi
from zephyr.api.http.parameters import PARAMETERS
from zephyr.api.http.targets import KV_METHODS, KV_PREFIX, PAGE_METHODS
from zephyr.api.server import HttpApi
from zephyr.config import Settings
from zephyr.protocol.model import Instant

DOCUMENT = openapi.document(Settings(id="n1"))
OPERATIONS = {
    (method.upper(), path): operation
    for path, methods in DOCUMENT["paths"].items()
    for method, operation in methods.items()
    if method != "parameters"
}
NEVER_MEANT = {errors.INTERNAL_ERROR, errors.METHOD_NOT_ALLOWED, batch.BAD_OPERATION, errors.ANSWER_TOO_LARGE}
"""Problems that the document leaves out: a fault of the program, a refused method, and those of rows of a batch."""


def inside(value: Any) -> Iterator[dict[str, Any]]:
    """Yield every object of a document."""
    if isinstance(value, dict):
        yield value
        value = list(value.values())
    if isinstance(value, list):
        for item in value:
            yield from inside(item)


def resolved(value: dict[str, Any]) -> dict[str, Any]:
    while "$ref" in value:
        found: Any = DOCUMENT
        for name in value["$ref"].removeprefix("#/").split("/"):
            found = found[name]
        value = found
    return value


def test_it_is_a_document_of_openapi_3_1():
    assert DOCUMENT["openapi"].startswith("3.1")
    schemathesis.openapi.from_dict(json.loads(json.dumps(DOCUMENT))).validate()
    for item in inside(DOCUMENT):
        resolved(item)  # A reference that leads nowhere raises.
    names = [operation["operationId"] for operation in OPERATIONS.values()]
    assert len(set(names)) == len(names)


def test_every_path_is_described_and_no_other(free_standing_api):
    files = {path.decode() for path in set(assets()) - {PAGE_PATH}}
    routes = {(route.method, route.resource.canonical) for route in free_standing_api.pages.application.router.routes()}
    expected = {(method, path) for method, path in routes if path not in files}
    expected |= {(method, path) for method in PAGE_METHODS for path in ("/scan", "/changes")}
    expected |= {(method, "/kv/{key}") for method in KV_METHODS}
    expected |= {("DELETE", KV_PREFIX.decode()), ("POST", exchanges.BATCH_PATH.decode())}
    assert set(OPERATIONS) == expected


@pytest.fixture
def free_standing_api() -> HttpApi:
    backend = create_autospec(Backend, instance=True)
    settings = Settings(id="n1")
    return an_api(settings, backend, clock=lambda: Instant(0.0, 0))


def test_every_problem_is_described_where_it_may_happen():
    modules = (errors, batch)
    problems = {value for module in modules for value in vars(module).values() if isinstance(value, errors.Problem)}
    problems |= set(errors.FAILURES.values())
    described = {
        problem_type
        for operation in OPERATIONS.values()
        for response in operation["responses"].values()
        for media in resolved(response).get("content", {}).values()
        for part in media["schema"].get("allOf", ())
        for problem_type in part.get("properties", {}).get("type", {}).get("enum", ())
    }
    assert described == {errors.PROBLEM_TYPE_PREFIX + problem.name for problem in problems - NEVER_MEANT}


@pytest.mark.parametrize("method", KV_METHODS)
def test_every_parameter_under_kv_is_described(method):
    parameters = [resolved(item) for item in OPERATIONS[method, "/kv/{key}"]["parameters"]]
    assert {item["name"] for item in parameters if item["in"] == "query"} == set(PARAMETERS[method])
    assert {item["name"] for item in parameters if item["in"] == "header"} == {
        "If-Match",
        "If-None-Match",
        "X-Zephyr-Path-Checksum",
        "X-Zephyr-Trace",
    }


def test_bounds_are_those_of_the_settings():
    parameters = openapi.document(Settings(id="n1", replicas=5))["components"]["parameters"]
    assert parameters["r"]["schema"]["anyOf"][1]["maximum"] == 5
    document = openapi.document(Settings(id="n1", value_max=12345))
    assert "The value: any bytes, at most 12345 " in document["paths"]["/kv/{key}"]["put"]["requestBody"]["description"]


async def test_every_field_of_info_is_described():
    async with serving(real_node=a_lonely_node()) as served:
        info = json.loads((await (await served.connect()).ask("GET", "/info")).body)
    assert info.keys() - DOCUMENT["components"]["schemas"]["Info"]["properties"].keys() == set()
