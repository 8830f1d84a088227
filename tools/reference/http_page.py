"""The text of docs/http-reference.md, from the OpenAPI document of a node with the default settings."""

import re
from collections import defaultdict
from collections.abc import Iterator

from tools.reference.markdown import item, page, wrapped
from zephyr.api.http.openapi import Json, document
from zephyr.config import Settings

_HEAD = """\
# HTTP reference

For an introduction with examples, read [Using HTTP](http.md). `make reference` writes this page from the OpenAPI
document that each node serves at `/openapi.json`, which also has the fields of all bodies, and the errors of each
route."""
_TAGS_OF_KEYS = ("values", "many")
_ANCHORS = {"changes": "change-streams"}
"""Releases link to these operations by these names."""
_PROBLEM = re.compile(r"(?:^|; or )(.+?) \(`([\w-]+)`\)")


def http_page() -> str:
    """Return the whole page."""
    api = document(Settings(id="n1"))
    operations = {
        f"{method.upper()} {path}": operation
        for path, methods in api["paths"].items()
        for method, operation in methods.items()
        if method not in {"parameters", "head"}
    }
    of_keys = {name: it for name, it in operations.items() if it["tags"][0] in _TAGS_OF_KEYS}
    of_admins = {name: it for name, it in operations.items() if name not in of_keys}
    parameters, headers = api["components"]["parameters"], api["components"]["headers"]
    used = {it["name"]: it for operation in of_keys.values() for it in _parameters(operation, parameters)}
    return page(
        _HEAD, api["info"]["description"].strip(),
        "## Requests for keys", "Each `GET` also works as `HEAD`.",
        *(block for name, operation in of_keys.items() for block in _section(name, operation, parameters)),
        "## Parameters and request headers", _described(used | {"prefix": parameters["prefix"]}),
        "## Response headers", _described(headers),
        "## Errors", "The `type` of an error is `urn:zephyr:problem:` and one of these names.", _errors(operations),
        "## Admin endpoints",
        "On a cluster with tokens, each endpoint needs the [role](security.md#tokens) in brackets.",
        "\n".join(item(_summary(name, operation, parameters)) for name, operation in of_admins.items()),
    )  # fmt: skip


def _parameters(operation: Json, parameters: Json) -> list[Json]:
    return [parameters[reference["$ref"].rpartition("/")[2]] for reference in operation["parameters"]]


def _query(operation: Json, parameters: Json) -> str:
    names = [f"`{it['name']}`" for it in _parameters(operation, parameters) if it["in"] == "query"]
    return f"It takes {', '.join(names)}." if names else ""


def _section(name: str, operation: Json, parameters: Json) -> Iterator[str]:
    if anchor := _ANCHORS.get(operation["operationId"]):
        yield f'<a id="{anchor}"></a>'
    yield f"### `{name}`"
    yield wrapped(f"{operation['summary']}. {_query(operation, parameters)}")
    description = operation.get("description", "")
    yield description if "\n" in description else wrapped(description)
    if name.startswith(("PUT ", "POST /batch")):  # The other POST has the body of a PUT.
        yield wrapped(operation["requestBody"]["description"])
    successes = {status: it for status, it in operation["responses"].items() if status < "400"}
    yield "\n".join(item(f"{status}: {it['description']}") for status, it in successes.items())


def _summary(name: str, operation: Json, parameters: Json) -> str:
    details = f"{_query(operation, parameters)} {operation.get('description', '')}"
    return f"`{name}` ({operation['x-role']}): {operation['summary']}. {details}"


def _described(parts: Json) -> str:
    return "\n".join(item(f"`{name}`: {part['description']}") for name, part in parts.items())


def _errors(operations: dict[str, Json]) -> str:
    titles: defaultdict[str, dict[str, str]] = defaultdict(dict)
    for operation in operations.values():
        for status, response in operation["responses"].items():
            if status >= "400":
                titles[status] |= {name: title for title, name in _PROBLEM.findall(response["description"])}
    return "\n".join(
        item(f"{status} `{name}`: {title}.") for status in sorted(titles) for name, title in titles[status].items()
    )
