"""CI's shares of the tests leave none out."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from shares import pytest_collection_modifyitems


def marked(*marks):
    return [Mock(nodeid=f"test_{number}", iter_markers=lambda: marks) for number in range(30)]


TESTS = marked(pytest.mark.slow, pytest.mark.thorough)


def share(text, tests=TESTS):
    items = [*tests]
    pytest_collection_modifyitems(Mock(option=SimpleNamespace(share=text)), items)
    return items


@pytest.mark.parametrize("count", [1, 2, 3])
def test_numbers_in_a_row_run_each_test_once(count):
    shares = [share(f"{number}/{count}") for number in range(1570, 1570 + count)]
    assert all(shares)
    assert sorted((item for items in shares for item in items), key=TESTS.index) == TESTS == share(None)


def test_a_test_that_is_only_slow_is_in_every_share():
    tests = marked(pytest.mark.slow)
    assert share("1/4", tests) == tests


@pytest.mark.parametrize("text", ["", "1", "1/0", "half"])
def test_anything_else_is_an_error(text):
    with pytest.raises(pytest.UsageError, match="like 1/2"):
        share(text)
