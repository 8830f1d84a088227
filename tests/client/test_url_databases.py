"""A URL selects no database, so one that names another than the one in use is refused."""

import pytest
from click.testing import CliRunner

from zephyr.cli import values
from zephyr.cli.copy import copy
from zephyr.cli.output import CliError
from zephyr.client import AsyncClient, Client, testing
from zephyr.client.django._settings import shared_client

URL = "http://127.0.0.1:1"


@pytest.mark.parametrize("kind", [Client, AsyncClient])
@pytest.mark.parametrize(
    ("query", "database"),
    [("?database=1", 0), ("/?db=1", 0), ("?x=y&DB=0", 1), ("?db=10", 1), ("?db=1&db=2", 1), ("?db=cache", 0)],
)
def test_a_client_refuses_a_url_that_names_another_database(kind, query, database):
    with pytest.raises(ValueError, match="set the option `database`"):
        kind([URL, URL + query], database=database)


@pytest.mark.parametrize(("query", "database"), [("?db=0", 0), ("/?database=10", 10), ("?db=", 3), ("?x=1", 0)])
def test_a_client_takes_a_url_that_names_its_own_database_or_none(query, database):
    Client(URL + query, database=database).close()


def test_the_variable_a_redirection_and_a_location_are_checked_too(monkeypatch):
    with Client() as cache, testing.redirect(f"{URL}?db=1"), pytest.raises(ValueError, match="names a database"):
        cache.flush("")
    with pytest.raises(ValueError, match="names a database"):
        shared_client(f"{URL}?db=1", {}, b"")
    monkeypatch.setenv("ZEPHYR_URL", "http://ann:secret@127.0.0.1:1?database=1")
    with pytest.raises(ValueError, match="names a database") as raised:
        Client()
    assert "secret" not in str(raised.value)


@pytest.mark.parametrize("from_variable", [False, True])
def test_a_command_refuses_a_url_that_names_another_database(monkeypatch, from_variable):
    def flush(*options):
        url = f"{URL}?database=1"
        given = {"env": {"ZEPHYR_URL": url}} if from_variable else {}
        arguments = [*([] if from_variable else ["--url", url]), "--prefix", "", *options]
        return CliRunner().invoke(values.flush, arguments, standalone_mode=False, **given).exception

    def ask(urls, _timeout_s, _method, path):
        raise CliError(f"asked {urls[0]}{path}", 1)

    monkeypatch.setattr(values, "ask", ask)
    assert "set --database" in str(flush())
    assert "set --database" in str(flush("--database", "2"))
    assert str(flush("--database", "1")).startswith(f"asked {URL}/kv/?prefix=&database=1")


def test_a_copy_refuses_a_url_that_names_a_database():
    result = CliRunner().invoke(copy, ["--from", f"{URL}?db=1", "--to", URL], standalone_mode=False)
    assert "all are copied" in str(result.exception)
