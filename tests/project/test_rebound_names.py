"""The check of `make check` against names with two types."""

import pytest

from tools.rebound_names import narrowed_ints, rebound_exceptions

CATCH = "try: pass\nexcept {} as x: pass\n"
NARROWED = """
class Counter:
    count = 0

def f(counter: Counter, is_new: bool) -> None:
    count, total, pair = 0, 0, (0, 0)
    optional: int | None = None
    count = counter.count = optional = is_new
    pair = is_new, 1
    total += is_new
    print(count)  # fails
    print(counter.count)  # fails
    print(pair)  # fails
    print(total, optional, is_new)
"""


def findings(body):
    return [*rebound_exceptions("def f(n):\n" + "".join(f"    {line}\n" for line in body.splitlines()))]


@pytest.mark.parametrize(
    "body",
    [
        CATCH.format("A") + "except B as x: pass",
        CATCH.format("A") + CATCH.format("(A, B)"),
        "x, y = pair()\n" + CATCH.format("B"),
        "try: pass\nexcept A as n: pass",
        "def inner():\n    try: pass\n    except A as x: pass\n    except B as x: pass",
    ],
)
def test_an_exception_that_shares_its_name_with_another_type_is_found(body):
    assert len(findings(body)) == 1


@pytest.mark.parametrize(
    "body",
    [
        CATCH.format("A") + CATCH.format("A"),
        CATCH.format("A") + "except B as y: pass",
        CATCH.format("A") + "def inner():\n    try: pass\n    except B as x: pass",
        "[x for x in y]\n" + CATCH.format("A"),
        "with a() as x: pass\nwith b() as x: pass",
        "match n:\n    case A() as x: pass\n    case B() as x: pass",
    ],
)
def test_names_that_compile_correctly_pass(body):
    assert findings(body) == []


def test_an_int_that_is_used_as_a_bool_is_found(tmp_path):
    (path := tmp_path / "narrowed.py").write_text(NARROWED)
    failing = [number for number, line in enumerate(NARROWED.split("\n"), 1) if line.endswith("# fails")]
    assert [int(text.split(":")[1]) for text in narrowed_ints([str(path)])] == failing
