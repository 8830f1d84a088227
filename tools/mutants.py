"""Lets cosmic-ray break the safety modules of `mutants.toml`, and prints each mutant that their tests do not notice.

Each module is mutated in a copy of the checkout. A survivor on a changed line fails the run. Add a test for it, or end
its line with `# pragma: no mutate` and the reason if it cannot change the behaviour. A run on whole modules only lists
its survivors. Tests that fail without a mutant are an error in both.
"""

import argparse
import ast
import shlex
import shutil
import subprocess
import sys
import tempfile
import tomllib
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor, as_completed
from contextlib import chdir
from importlib.util import cache_from_source
from pathlib import Path
from typing import NamedTuple

from cosmic_ray.commands import execute, init
from cosmic_ray.config import load_config, serialize_config
from cosmic_ray.testing import run_tests
from cosmic_ray.tools.filters import git, operators_filter, pragma_no_mutate
from cosmic_ray.work_db import WorkDB, use_db
from cosmic_ray.work_item import TestOutcome, WorkerOutcome, WorkResult

from tools.releases import PREVIOUS, ROOT

TABLE = tomllib.loads(Path(__file__).with_suffix(".toml").read_text())
COPIED = ("bench", "docs", "examples", "tests", "tools", "zephyr")
PYTEST = (sys.executable, "-m", "pytest", "--quiet", "--exitfirst", "--tb=short", "--timeout=60")


class MutationError(Exception):
    """A module cannot be judged, for example because its tests fail without any mutant."""


class Outcome(NamedTuple):
    """How many mutants of a module were tested, and the diffs of those that have survived."""

    tested: int
    survivors: list[str]


def safety_modules() -> dict[str, list[str]]:
    """Return the test files of each safety module."""
    return {module: subject["tests"] for subject in TABLE["subjects"].values() for module in subject["modules"]}


def _noise(tree: ast.Module) -> Iterator[ast.expr | ast.stmt]:
    """Yield what no test should pin: annotations, assertions, error messages, options of classes, and constants."""
    for node in ast.walk(tree):
        match node:
            case ast.arg(annotation=ast.expr() as annotation) | ast.AnnAssign(annotation=annotation):
                yield annotation
            case ast.FunctionDef() | ast.AsyncFunctionDef() if node.returns:
                yield node.returns
            case ast.ClassDef():
                yield from node.decorator_list
            case ast.Assert() | ast.Raise() | ast.TypeAlias():
                yield node
    for node in tree.body:
        if isinstance(node, ast.Assign | ast.AnnAssign) and isinstance(node.value, ast.Constant | ast.BinOp):
            yield node


def _skip_noise(source: str, database: WorkDB) -> None:
    spans = [((n.lineno, n.col_offset), (n.end_lineno, n.end_col_offset)) for n in _noise(ast.parse(source))]
    noise = [
        item.job_id
        for item in database.pending_work_items
        if any(start <= item.mutations[0].start_pos < end for start, end in spans)
    ]
    database.set_multiple_results(noise, WorkResult(WorkerOutcome.SKIPPED))


def _copy_checkout(root: Path, copy: Path, module: str) -> None:
    for name in COPIED:
        shutil.copytree(root / name, copy / name, ignore=shutil.ignore_patterns("node_modules"))
    shutil.copy(root / "setup.cfg", copy)
    # Python would take one mutant's bytecode for the next one of the same size and second. A folder blocks its place.
    bytecode = Path(cache_from_source(str(copy / module)))
    bytecode.unlink(missing_ok=True)
    bytecode.mkdir(parents=True)


def _write_config(copy: Path, tests: list[str], since: str | None) -> str:
    # cosmic-ray turns bytecode off, so the run of each mutant would compile all modules again.
    command = ["env", "-u", "PYTHONDONTWRITEBYTECODE", f"PYTHONPATH={copy}", *PYTEST, *tests]
    settings = TABLE["cosmic-ray"] | {"test-command": shlex.join(command)}
    settings["filters"] = settings["filters"] | {"git-filter": {"branch": since}}
    path = copy / "cosmic-ray.toml"
    path.write_text(serialize_config(settings))
    return str(path)


def _read_outcome(database: WorkDB) -> Outcome:
    items = sorted(database.completed_work_items, key=lambda pair: pair[0].mutations[0].start_pos)
    results = [result for _, result in items if result.worker_outcome != WorkerOutcome.SKIPPED]
    for result in results:
        if result.test_outcome not in (TestOutcome.KILLED, TestOutcome.SURVIVED):  # `is_killed` would hide it.
            raise MutationError(result.output)
    return Outcome(len(results), [result.diff for result in results if not result.is_killed])


def mutate(root: Path, module: str, tests: list[str], since: str | None) -> Outcome:
    """Test the mutants of a module: all, or those of the lines that differ from a commit. Raises MutationError."""
    (root / "build").mkdir(exist_ok=True)
    # The copy lies within the checkout, because some tests take earlier releases from the git history.
    with tempfile.TemporaryDirectory(prefix="mutants-", dir=root / "build") as folder, chdir(folder):
        _copy_checkout(root, Path(folder), module)
        config_file, session = _write_config(Path(folder), tests, since), f"{folder}/session.sqlite"
        config = load_config(config_file)
        baseline, output = run_tests(config.test_command, config.timeout, config.distributor_config["memory-limit-mb"])
        if baseline != TestOutcome.SURVIVED:
            raise MutationError(f"{output}\nThe tests fail without any mutant.")
        with use_db(session) as database:
            init([Path(module)], database, {})
            _skip_noise(Path(module).read_text(), database)
            if since:
                with chdir(root):
                    git.main([session, "--config", config_file])
            operators_filter.main([session, config_file])
            pragma_no_mutate.main([session])
            execute(database, config)
            return _read_outcome(database)


def _mutate_each(root: Path, modules: dict[str, list[str]], since: str | None) -> list[Outcome]:
    """Mutate one module on each core, and print its result. Return the outcomes of those without an error."""
    outcomes = []
    with ProcessPoolExecutor() as pool:
        runs = {pool.submit(mutate, root, module, tests, since): module for module, tests in modules.items()}
        for run in as_completed(runs):
            try:
                outcome = run.result()
            except MutationError as error:
                print(f"{error}\n{runs[run]}: ERROR", flush=True)
                continue
            summary = f"{runs[run]}: {len(outcome.survivors)} of {outcome.tested} mutants survived"
            print(*outcome.survivors, summary, sep="\n", flush=True)
            outcomes.append(outcome)
    return outcomes


def main(arguments: list[str], root: Path = ROOT) -> None:
    """Exit with an error if a module cannot be judged, or if a mutant of a changed line survives."""
    parser = argparse.ArgumentParser(prog="python -m tools.mutants", description=__doc__)
    parser.add_argument("words", nargs="*", help="only the modules whose paths contain one of these")
    parser.add_argument("--since", default=PREVIOUS, metavar="COMMIT", help="by default the last release")
    parser.add_argument("--whole", action="store_true", help="also the lines that have not changed")
    options = parser.parse_args(arguments)
    since = None if options.whole else options.since
    tests = safety_modules()
    modules = [module for module in tests if not options.words or any(word in module for word in options.words)]
    if not modules:
        sys.exit(f"no module in tools/mutants.toml contains any of {options.words}")
    if since:
        command = ["git", "diff", "--name-only", "--relative", since, "--", *modules]
        changed = subprocess.run(command, cwd=root, stdout=subprocess.PIPE, text=True, check=False)
        if changed.returncode:
            sys.exit(f"cannot compare with {since}; that needs a full clone (git fetch --unshallow)")
        modules = changed.stdout.splitlines()

    outcomes = _mutate_each(root, {module: tests[module] for module in modules}, since)
    survived = sum(len(outcome.survivors) for outcome in outcomes)
    print(f"In all, {survived} of {sum(outcome.tested for outcome in outcomes)} mutants survived.")
    if len(outcomes) < len(modules):
        sys.exit(f"{len(modules) - len(outcomes)} of {len(modules)} modules could not be judged")
    if since and survived:
        sys.exit("Test each survivor, or mark its line with `# pragma: no mutate` if it is equivalent.")


if __name__ == "__main__":
    main(sys.argv[1:])
