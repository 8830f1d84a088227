"""The text of docs/python-reference.md, from the docstrings of the client."""

import ast
import inspect
from collections.abc import Callable, Iterator
from itertools import pairwise
from typing import Any

from tools.reference.markdown import item, page, wrapped
from zephyr import client
from zephyr.client._memoize.decorator import CachedArguments, CachedFunction
from zephyr.client.django import ZephyrCache
from zephyr.client.locks import Lock
from zephyr.client.operations import Options
from zephyr.client.otel import Tracing
from zephyr.client.testing import redirect

_HEAD = """\
# Python API

To learn the client, begin with [its guide](python.md). `make reference` writes this page from the docstrings of the
package `zephyr_client`, which also has type hints."""
_DJANGO_INTERNALS = ("get_backend_timeout",)


def python_page() -> str:
    """Return the whole page."""
    exported = [getattr(client, name) for name in client.__all__]
    errors = sorted((it for it in exported if issubclass(it, Exception)), key=lambda it: inspect.getsourcelines(it)[1])
    return page(
        _HEAD,
        *_class(client.Client, is_constructed=True), _fields(Options),
        "### Methods", _methods(client.Client, without=("cached",)),
        "### Cached functions", f"`@cache.cached`: {_docstring(client.Client.cached)}", _fields(CachedArguments),
        _docstring(CachedFunction), _methods(CachedFunction),
        *_class(client.AsyncClient, is_constructed=True),
        *_class(Lock), _methods(Lock),
        "## Exceptions", "\n".join(map(_error, errors)),
        "## Results", *(block for it in exported if _is_record(it) for block in _record(it)),
        *_class(ZephyrCache), "It is in `zephyr_client.django`.", _methods(ZephyrCache, without=_DJANGO_INTERNALS),
        *_class(Tracing, is_constructed=True), "It is in `zephyr_client.otel`.",
        "## redirect", f"`zephyr_client.testing.{_call('redirect', redirect)}`", _docstring(redirect),
    )  # fmt: skip


def _docstring(thing: object) -> str:
    return "\n\n".join(map(wrapped, (inspect.getdoc(thing) or "").split("\n\n")))


def _call(name: str, function: Callable[..., object]) -> str:
    """Return a signature without annotations. A default that no literal can spell is shown as `...`."""
    parameters = []
    for parameter in inspect.signature(function).parameters.values():
        default: Any = parameter.default
        if not (default is parameter.empty or isinstance(default, str | float | int | tuple | None)):
            default = ...
        if parameter.name != "self":
            parameters.append(parameter.replace(annotation=parameter.empty, default=default))
    return f"{name}{inspect.Signature(parameters)}".replace("=Ellipsis", "=...")


def _class(kind: type, *, is_constructed: bool = False) -> Iterator[str]:
    yield f"## {kind.__name__}"
    yield _docstring(kind)
    if is_constructed:
        constructor = vars(kind)["__init__"]
        yield f"`{_call(kind.__name__, constructor)}`"
        yield _docstring(constructor)


def _methods(kind: type, without: tuple[str, ...] = ()) -> str:
    """List the public methods that the package defines, apart from those that only point to another."""
    return "\n".join(
        item(f"`{_call(name, method)}`: {inspect.getdoc(method)}")
        for name, method in inspect.getmembers(kind, inspect.isfunction)
        if not name.startswith("_")
        and name not in without
        and method.__module__.startswith("zephyr.")
        and not (method.__doc__ or "").startswith("See ")
    )


def _fields(kind: type) -> str:
    """List the annotated fields of a class that have a docstring."""
    [definition] = ast.parse(inspect.getsource(kind)).body
    assert isinstance(definition, ast.ClassDef)  # noqa: S101
    return "\n".join(
        item(f"`{ast.unparse(field.target)}`: {ast.literal_eval(following.value)}")
        for field, following in pairwise(definition.body)
        if isinstance(field, ast.AnnAssign) and isinstance(following, ast.Expr)
    )


def _is_record(kind: type) -> bool:
    return kind.__module__ == "zephyr.client.messages"


def _record(kind: type) -> Iterator[str]:
    yield wrapped(f"`{kind.__name__}({', '.join(inspect.signature(kind).parameters)})`: {inspect.getdoc(kind)}")
    yield _fields(kind)


def _error(kind: type) -> str:
    [base] = kind.__bases__
    derived = f" ({base.__name__})" if issubclass(base, client.ClientError) else ""
    return item(f"`{kind.__name__}`{derived}: {inspect.getdoc(kind)}")
