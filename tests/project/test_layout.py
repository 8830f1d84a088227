"""The tests can be collected in one run, although CI runs them in parts."""

from collections import Counter

from builds import TESTS


def test_no_two_modules_of_the_tests_share_a_name():
    """Their folders are no packages, so pytest imports each by its bare name."""
    names = Counter(path.name for path in TESTS.glob("*/*.py") if path.name != "conftest.py")
    names.update(path.name for path in TESTS.glob("*.py"))
    assert [name for name, count in names.items() if count > 1] == []
