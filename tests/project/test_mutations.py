"""The table of `make mutations` fits the code, and the run tells a caught edit from a missed one."""

import pytest

from tools.mutations import ROOT, Mutation, load, try_mutation


def test_each_edit_applies_and_names_a_test_that_exists():
    for mutation in load():
        source = (ROOT / mutation.file).read_text()
        assert mutation.apply(source) != source
        file, name = mutation.test.split("::")
        assert f"def {name}(" in (ROOT / file).read_text(), f"update {mutation.rule!r} in mutations.toml"


@pytest.mark.parametrize("source", ["b", "a + a"])
def test_an_edit_must_fit_in_exactly_one_place(source):
    with pytest.raises(ValueError, match="update 'rule'"):
        Mutation("rule", "file", "a", "c", "test").apply(source)


@pytest.mark.parametrize(("new", "is_caught"), [("1", True), ("3", False), ("(", False)])
def test_only_a_failed_test_catches_an_edit(tmp_path, monkeypatch, new, is_caught):
    monkeypatch.setenv("PYTEST_ADDOPTS", "--disable-plugin-autoload -p timeout")  # The others take seconds to load.
    (tmp_path / "rule.py").write_text("QUORUM = 2")
    (tmp_path / "test_rule.py").write_text("from rule import QUORUM\ndef test_it(): assert QUORUM > 1")
    assert try_mutation(tmp_path, Mutation("rule", "rule.py", "2", new, "test_rule.py::test_it")) is is_caught
    assert (tmp_path / "rule.py").read_text() == "QUORUM = 2"
