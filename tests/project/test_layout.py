"""The tests can be collected in one run, although CI runs them in parts, and their helpers are easy to find."""

import re
from collections import Counter

from builds import TESTS


def test_no_two_modules_of_the_tests_share_a_name():
    """Their folders are no packages, so pytest imports each by its bare name."""
    names = Counter(path.name for path in TESTS.glob("*/*.py") if path.name != "conftest.py")
    names.update(path.name for path in TESTS.glob("*.py"))
    assert [name for name, count in names.items() if count > 1] == []


def test_only_the_tests_of_mutants_import_other_tests():
    """They run those tests on a broken product. Helpers that tests share belong in plain modules."""
    importers = {
        path.name
        for path in (*TESTS.glob("*.py"), *TESTS.glob("*/*.py"))
        if re.search(r"^ *(from|import) test_", path.read_text(), re.MULTILINE)
    }
    assert importers == {"test_mutants.py", "test_explored_mutants.py"}
