"""Advice for a user who cannot find a key because it is in another Redis database.

Only `explain` searches the other databases. It asks all members once for each database, which is too much for every
miss of `get`.
"""

from collections.abc import Mapping, Sequence
from typing import Any

import click
from click.core import ParameterSource

from zephyr.cli.client import ask, document_of, quoted
from zephyr.cli.output import CliError
from zephyr.config import DATABASES
from zephyr.system.clock import monotonic_s

SEARCH_MAX_S = 2.0
"""No further database is tried after this time. A silent member delays each by a second."""
NO_VALUE = "no value is stored under this key"
"""How a node's error for a miss begins. Other errors have the status 404 too."""
OTHER_DATABASES_HINT = "only database 0 was asked: --database selects another; `zephyr explain` finds a value in any"


def is_database_chosen() -> bool:
    """Return whether the running command was given --database."""
    return click.get_current_context().get_parameter_source("database") is not ParameterSource.DEFAULT


def hint_at_other_databases(key: bytes, explained: Mapping[str, Any], urls: Sequence[str], timeout_s: float) -> None:
    """Name the other databases that have a key, if the default one has not. A failure only shortens the search."""
    if is_database_chosen() or _has_value(explained):
        return
    deadline_s, found, database = monotonic_s() + SEARCH_MAX_S, [], 1
    while database < DATABASES and monotonic_s() < deadline_s:
        try:
            response = ask(urls, timeout_s, "GET", f"/cluster/explain/{quoted(key)}?database={database}")
            if _has_value(document_of(response, "replicas")):
                found.append(database)
        except CliError:
            break
        database += 1
    if found:
        which = f"database{'s' if len(found) > 1 else ''} {', '.join(map(str, found))}"
        click.echo(f"this is database 0, but the key is in {which}: add --database {found[0]}", err=True)
    if database < DATABASES:
        click.echo(f"the databases from {database} on were not searched; --database selects one", err=True)


def _has_value(explained: Mapping[str, Any]) -> bool:
    return any(row.get("state") == "value" for row in explained["replicas"])
