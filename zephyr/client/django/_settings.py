"""From an entry of Django's `CACHES` to a client."""

from __future__ import annotations

import os
import pkgutil
import ssl
from collections.abc import Callable, Hashable, Mapping
from typing import Any, cast

from zephyr.client.blocking import Client

CLIENTS_MAX = 256
"""Only a program that keeps making up settings reaches this. A client that is forgotten goes on serving its users."""
_NUMBER = (int, float), "a number of seconds"
_COUNT = (int,), "a whole number"
OPTIONS: dict[str, tuple[tuple[type, ...], str]] = {
    "token": ((str, type(None)), "a string"),
    "ca": ((str, os.PathLike, ssl.SSLContext, type(None)), "a path or an ssl.SSLContext"),
    "timeout": _NUMBER,
    "retries": _COUNT,
    "max_wait": _NUMBER,
    "shuffle": ((bool,), "True or False"),
    "database": _COUNT,
    "near": ((bool,), "True or False, for all keys of the alias"),
    "near_bytes": _COUNT,
    "hook": ((str, cast("type", Callable), type(None)), "a hook, or the dotted path of one"),
    "ignore_exceptions": ((bool,), "True or False"),
}
"""The types of each option, and how an error describes them."""

_clients: dict[object, Client] = {}


def shared_client(location: object, options: object, prefix: bytes) -> Client:
    """Return this process's client for an alias whose keys have a prefix. Raises ValueError.

    Django makes a backend for each thread, and under ASGI for each request. With a client each, they would share
    no connections, copies or knowledge of the nodes. No lock is taken, which a fork could inherit.
    """
    urls, arguments = _urls(location), _checked(options)
    arguments.pop("ignore_exceptions", None)
    if arguments.pop("near", False):
        arguments["near"] = (prefix,)
    hook = arguments.pop("hook", None)
    settings = urls, frozenset(arguments.items()), hook if isinstance(hook, Hashable) else id(hook)
    if client := _clients.get(settings):
        return client
    for oldest in list(_clients)[: 1 - CLIENTS_MAX]:
        _clients.pop(oldest, None)
    return _clients.setdefault(settings, Client(urls, hook=_imported(hook), **arguments))


def _imported(hook: Any) -> Any:
    if not isinstance(hook, str):
        return hook
    try:
        found = pkgutil.resolve_name(hook)
    except (ImportError, AttributeError, ValueError) as error:
        raise ValueError(f"the hook {hook} cannot be imported: {error}") from None
    if not callable(found):
        raise ValueError(f"the hook {hook} cannot be called")  # noqa: TRY004  # like all bad settings
    return found


def _urls(location: object) -> tuple[str, ...] | None:
    if location is None or location == "":
        return None
    urls = tuple(location) if isinstance(location, list | tuple) else (location,)
    if not all(isinstance(url, str) for url in urls):
        raise ValueError("LOCATION is a URL or a list of URLs")
    return urls


def _checked(options: object) -> dict[str, Any]:
    """Name no value, because it may be a token."""
    if not isinstance(options, Mapping):
        raise ValueError(f"OPTIONS is a dict, not {type(options).__name__}")  # noqa: TRY004  # like all bad settings
    for name, value in options.items():
        if name not in OPTIONS:
            meant = str(name).lower()
            advice = f"write {meant!r}" if meant in OPTIONS else f"known are {', '.join(OPTIONS)}"
            raise ValueError(f"OPTIONS has the unknown key {name!r}; {advice}")
        types, expected = OPTIONS[name]
        if not isinstance(value, types) or (isinstance(value, bool) and bool not in types):
            raise ValueError(f"the option {name} is {expected}, not {type(value).__name__}")
    return dict(options)
