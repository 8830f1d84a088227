"""The committed files that are generated from the code must be up to date."""

from __future__ import annotations

import pytest

from tools.monitoring.__main__ import ROOT, generated
from tools.monitoring.boards import BOARDS


@pytest.mark.parametrize("path", sorted(generated()))
def test_the_committed_file_is_what_make_monitoring_writes(path):
    assert (ROOT / path).read_text() == generated()[path], "run `make monitoring` and commit the changes"


def test_every_panel_has_a_sentence_of_help_and_a_unit():
    for board in BOARDS:
        for panel in board.panels:
            assert panel.help.endswith("."), panel.title
            assert panel.unit, panel.title
