"""Code asks for a named feature, so that only the table of features knows the number of a cluster version."""

import ast
import re
from pathlib import Path

import pytest

import zephyr

PACKAGE = Path(zephyr.__file__).parent
TABLE = PACKAGE / "protocol" / "features.py"
CLUSTER_VERSION = re.compile(
    r"(cluster_version|version_max|version_min|oldest_admitted|\bversion)(\(\)|'\]|\.number)?$"
)
OTHER_CONSTANTS = ("CLUSTER_VERSION_MAX", "VERSION_MAX", "VERSION_ZERO", "NO_VERSION", "NO_RING")
"""The newest cluster version is no feature. The others are versions of records and rings."""


def is_number(node):
    return isinstance(node, ast.Constant) and type(node.value) is int


def is_bare(node):
    """Return whether an expression holds a cluster version against a number, or names a number in a refusal."""
    if isinstance(node, ast.Compare):
        terms = [node.left, *node.comparators]
    elif isinstance(node, ast.Call) and ast.unparse(node.func).endswith(("needs_version", ".require", "version.has")):
        return any(map(is_number, node.args[:1]))
    else:
        return False
    terms += [item for term in terms if isinstance(term, ast.Tuple | ast.Set) for item in term.elts]
    texts = [ast.unparse(term) for term in terms]
    has_number = any(map(is_number, terms)) or any(text.isupper() and text not in OTHER_CONSTANTS for text in texts)
    return has_number and any(CLUSTER_VERSION.search(text) for text in texts)


def bare_lines(source):
    return [node.lineno for node in ast.walk(ast.parse(source)) if is_bare(node)]


@pytest.mark.nightly
def test_no_cluster_version_is_compared_with_a_number():
    paths = [path for path in PACKAGE.rglob("*.py") if path != TABLE and "chaos" not in path.relative_to(PACKAGE).parts]
    sources = {path: text for path in paths if "version" in (text := path.read_text())}
    assert [f"{path}:{line}" for path, text in sources.items() for line in bare_lines(text)] == []


@pytest.mark.parametrize(
    "source",
    [
        "cluster_version() >= 3",
        "context.cluster_version.number >= 3",
        "context.cluster_version.has(3)",
        "1 < record.cluster_version",
        "member.version_max == 1",
        "identity.version in (1, 2)",
        "upgrade['cluster_version'] >= 2",
        "record.cluster_version < OWN_CONSTANT",
        "needs_version(3, 'a command')",
    ],
)
def test_a_bare_comparison_is_found(source):
    assert bare_lines(source) == [1]


@pytest.mark.parametrize("source", ["member.version_max >= record.cluster_version", "len(version) == 16"])
def test_other_comparisons_are_allowed(source):
    assert bare_lines(source) == []
