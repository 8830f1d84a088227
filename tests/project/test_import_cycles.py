"""The check of `make check` against import cycles."""

from tools.import_cycles import cycle


def test_a_cycle_through_a_function_and_an_annotation_is_found(tmp_path, monkeypatch):
    package = tmp_path / "circular"
    package.mkdir()
    (package / "__init__.py").touch()
    (package / "a.py").write_text("from typing import TYPE_CHECKING\nif TYPE_CHECKING:\n    import circular.b\n")
    (package / "b.py").touch()
    monkeypatch.syspath_prepend(tmp_path)
    assert cycle("circular") == []
    (package / "b.py").write_text("def late():\n    import circular.a\n")
    assert set(cycle("circular")) == {"circular.a", "circular.b"}
