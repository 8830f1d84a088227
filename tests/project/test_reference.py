"""The generated reference pages are equal to the code, and name all of it."""

import pytest

from tools.reference.__main__ import ROOT, generated
from zephyr.cli import zephyr
from zephyr.config import SPECS, flag


@pytest.mark.parametrize("path", sorted(generated()))
def test_the_committed_page_is_what_make_reference_writes(path):
    assert (ROOT / path).read_text() == generated()[path], "run `make reference` and commit the changes"


def test_every_setting_and_every_command_has_its_place():
    pages = generated()
    assert not [name for name in SPECS if f"| `{flag(name)}` |" not in pages["docs/settings.md"]]
    assert not [name for name in zephyr.commands if f"### zephyr {name}" not in pages["docs/cli.md"]]
