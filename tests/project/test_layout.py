"""The tests can be collected in one run, although CI runs them in parts, and their helpers are easy to find."""

import re

from tests.support.builds import TESTS


def test_each_folder_of_tests_is_a_package():
    """Otherwise pytest imports its modules by their bare names, which may clash."""
    folders = {path.parent for path in (*TESTS.glob("*/*.py"), *TESTS.glob("*/*/test_*.py"))}
    assert [folder.name for folder in folders if not (folder / "__init__.py").exists()] == []


def test_only_the_tests_of_mutants_import_other_tests():
    """They run those tests on a broken product. Helpers that tests share belong in tests/support."""
    importers = {
        path.name
        for path in (*TESTS.glob("*.py"), *TESTS.glob("*/*.py"), *TESTS.glob("*/*/*.py"))
        if re.search(r"^ *(from|import) tests(\.\w+)+(\.| import [(\s]*)test_", path.read_text(), re.MULTILINE)
    }
    assert importers == {"test_mutants.py", "test_explored_mutants.py"}
