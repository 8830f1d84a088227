"""The documents name files, functions and commands that exist."""

import ast
import re
from pathlib import Path

import click
import pytest

from tests.support.manual import anchors
from zephyr.cli import zephyr

ROOT = Path(__file__).parents[2]
POINTERS = [ROOT / f"docs/{name}.md" for name in ("limits", "misses", "near-caches", "redis-failover")]
FOR_USERS = sorted({*ROOT.glob("docs/*.md"), ROOT / "examples/README.md"}.difference(POINTERS))
MANUAL = [*FOR_USERS, *sorted(ROOT.glob("docs/internals/*.md"))]
PAGES = [ROOT / "README.md", ROOT / "CONTRIBUTING.md", *MANUAL]
CODE = re.compile(r"```.*?```|(?<=\n\n)(?:    [^\n]*\n+)+|`[^`]+`", re.DOTALL)
"""Fenced blocks, indented blocks and words in backquotes."""
TAKE_FLAGS_OF_NODES = ("node", "config show", "doctor", "health")
ARCHITECTURE = (ROOT / "docs/internals/architecture.md").read_text()
CODE_LINKS = sorted(set(re.findall(r"\[`([\w.]+)`]\(\.\./\.\./([\w/]+\.py)\)", ARCHITECTURE)))


def test_each_name_that_the_architecture_links_to_is_defined_in_that_file():
    assert len(CODE_LINKS) > 30
    for path, file in CODE_LINKS:
        scope = ast.parse((ROOT / file).read_text())
        for name in path.split("."):
            scope = next((item for item in scope.body if getattr(item, "name", "") == name), None)
            assert scope is not None, f"{file} has no {path}"


def test_the_readme_has_the_first_diagram_of_the_architecture():
    assert re.search(r"```mermaid.*?```", ARCHITECTURE, re.DOTALL)[0] in (ROOT / "README.md").read_text()


def in_commands(page, pattern):
    """Find a pattern in the code of a page, without comments and the commands behind a pipe."""
    for code in CODE.findall(page.read_text()):
        for line in code.strip("`").replace("\\\n", " ").splitlines():
            yield from re.findall(pattern, re.split(r" # |[;|]| && ", line)[0])


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_each_command_of_a_page_exists_with_its_options(page):
    context = click.Context(zephyr)
    for words in in_commands(page, r"(?:^|[\s/])zephyr ([a-z].*)"):
        command, name = zephyr, []
        for word in words.split():
            if not isinstance(command, click.Group) or command.invoke_without_command:
                break
            command = command.get_command(context, word)
            assert command is not None, f"there is no `zephyr {words}`"
            name.append(word)
        params = [*command.params, *(zephyr.commands["node"].params if " ".join(name) in TAKE_FLAGS_OF_NODES else ())]
        known = {option for param in params for option in (*param.opts, *param.secondary_opts)} | {"--help"}
        options = re.findall(r"(?<![\w-])--?[a-z][\w-]*", words)
        assert not [option for option in options if option not in known], f"`zephyr {words}`"


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_each_page_names_files_and_targets_that_exist(page):
    folders = r"(?:zephyr|tests|chaos|monitoring|deploy|docs|bench|examples)"
    paths = in_commands(page, rf"(?<![\w./-])({folders}/[\w./-]+\.(?:py|sh|yml|md|conf)|\.ci/\w+)")
    assert not [path for path in paths if not (ROOT / path).exists()]
    targets = re.findall(r"^([\w-]+):", (ROOT / "Makefile").read_text(), re.MULTILINE)
    assert not [target for target in in_commands(page, r"\bmake ([a-z][\w-]*)") if target not in targets]


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_python_programs_are_those_that_make_installed(page):
    assert not list(in_commands(page, r"^\s*(?:pip|pytest|pre-commit|ruff|mypy) .*"))
    for python, module in in_commands(page, r"(\S*python3?) -m ([\w.]+)"):
        assert module == "venv" or python == ".venv/bin/python", f"{python} -m {module}"


def test_each_row_of_the_page_about_convergence_names_a_test():
    rows = re.findall(r"\| `(\w+)` \|$", (ROOT / "docs/internals/testing.md").read_text(), re.MULTILINE)
    files = ("end_to_end/membership/test_convergence.py", "containers/test_container_convergence.py")
    names = re.findall(r"def (test_\w+)", "".join((ROOT / "tests" / file).read_text() for file in files))
    assert len(rows) > 5
    assert not [row for row in rows if not any(row in name for name in names)]


def test_all_pages_are_in_the_table_of_the_readme():
    text = (ROOT / "README.md").read_text()
    assert not [page.name for page in MANUAL if f"({page.relative_to(ROOT)})" not in text]


def references():
    """Yield each mention of a page in code or configuration, and each relative link of a page, with its base."""
    folders = (".ci", "bench", "chaos", "deploy", "docs", "examples", "tests", "tools", "zephyr")
    files = [*ROOT.glob("*.md"), *ROOT.glob("setup.*"), ROOT / "Makefile"]
    for file in [*files, *(file for folder in folders for file in (ROOT / folder).rglob("*"))]:
        if file.is_file() and file.suffix not in {".pyc", ".png", ".so"} and "node_modules" not in file.parts:
            text = file.read_text(errors="replace")
            yield from ((file, ROOT, target) for target in re.findall(r"\bdocs/[\w/-]+\.md(?:#[\w-]+)?", text))
            if file.suffix == ".md":
                yield from ((file, file.parent, target) for target in re.findall(r"]\(([^:)]+)\)", text))


def test_each_page_and_anchor_that_the_repository_names_exists():
    found, broken = list(references()), []
    for file, base, target in found:
        path, _, anchor = target.partition("#")
        page = base / path if path else file
        if not page.exists() or (anchor and anchor not in anchors(page)):
            broken.append(f"{file.relative_to(ROOT)}: {target}")
    assert len(found) > 100
    assert not broken, "\n".join(broken)


def test_the_architecture_explains_the_private_words_of_the_code():
    terms = " ".join(re.findall(r"^\| ([^|]+) \|", ARCHITECTURE.partition("## Words in the code")[2], re.MULTILINE))
    words = ("witness", "receipt", "forward", "takeover", "audit", "watermarks")
    assert not [word for word in words if word not in terms.lower()]


def test_the_pages_for_users_stay_within_45000_words():
    assert sum(len(page.read_text().split()) for page in (ROOT / "README.md", *FOR_USERS, *POINTERS)) <= 45_000


def test_each_example_is_in_the_table_and_named_by_a_test():
    examples = [
        path for path in (ROOT / "examples").rglob("*") if path.is_file() and path.suffix not in {".md", ".pyc"}
    ]
    table = (ROOT / "examples/README.md").read_text()
    tests = "".join(text for path in (ROOT / "tests").rglob("test_*.py") if "examples/" in (text := path.read_text()))
    assert len(examples) > 10
    assert not [path.name for path in examples if f"({path.relative_to(ROOT / 'examples')})" not in table]
    assert not [path.name for path in examples if f'{path.name}"' not in tests]
