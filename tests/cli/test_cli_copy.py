"""The progress of `zephyr copy`, and what it says to the name of a file."""

import importlib
import socket
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from tests.support.cli.scripted_node import refused, run
from zephyr.cli.copying.urls import split_sides
from zephyr.cli.copying.values import ListedKey

copy = importlib.import_module("zephyr.cli.copy")


def test_only_the_last_key_is_100_percent(monkeypatch, capsys):
    monkeypatch.setattr(copy, "PROGRESS_LINE_S", 0)
    with copy._progress(Mock(headline=str, summary=str)) as advance:
        for done in (2168, 3007, 3008):
            advance(SimpleNamespace(listed=ListedKey(0, b"k", done / 3008)))
    assert capsys.readouterr().err.split() == ["72%:", "99%:", "100%:"]


@pytest.mark.parametrize(
    "name",
    ["./backup.json", "../out", "/var/out", "~/out", ".", "-", "file:///out", r"C:\out", r".\out", "backup.json",
     "dump.RDB", "dumps/keys.jsonl", "my keys.csv", "'keys.tar.gz'"],
)  # fmt: skip
@pytest.mark.parametrize("option", ["--from", "--to"])
def test_a_file_is_refused_on_either_side(option, name, capfdbinary, monkeypatch):
    monkeypatch.setattr("socket.getaddrinfo", Mock(side_effect=socket.gaierror))
    assert f"{option}: files are not supported" in refused(run(capfdbinary, "copy", f"{option}={name}"), 64)


@pytest.mark.parametrize("text", ["cache", "cache.rdb", "cache.rdb:8080", "http://cache.json", "proxy/cache", "a:80/b"])
def test_an_address_that_resembles_a_file_is_still_an_address(text, tmp_path, monkeypatch):
    monkeypatch.setattr("socket.getaddrinfo", Mock())
    monkeypatch.chdir(tmp_path)
    (tmp_path / "cache").touch()
    assert split_sides(text) == (text, [])
