"""The progress of `zephyr copy`."""

import importlib
from types import SimpleNamespace
from unittest.mock import Mock

from zephyr.client.copy.values import ListedKey

copy = importlib.import_module("zephyr.cli.copy")


def test_only_the_last_key_is_100_percent(monkeypatch, capsys):
    monkeypatch.setattr(copy, "PROGRESS_LINE_S", 0)
    with copy._progress(Mock(headline=str, summary=str)) as advance:
        for done in (2168, 3007, 3008):
            advance(SimpleNamespace(listed=ListedKey(0, b"k", done / 3008)))
    assert capsys.readouterr().err.split() == ["72%:", "99%:", "100%:"]
