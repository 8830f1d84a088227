"""What setup.py builds, tried on a project of three tiny modules."""

import os
import runpy
import shutil
import subprocess
import sys
import sysconfig
import zipfile
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
NO_COMPILER = {"CC": "/nonexistent/cc"}
CONSTANTS = """COMPILED_PACKAGES = ("zephyr/core",)
COMPILED_MODULES = ()
INTERPRETED_MODULES = {"zephyr/core/wire.py": "an example"}
"""

needs_compiler = pytest.mark.skipif(
    not (shutil.which("gcc") and Path(sysconfig.get_path("include"), "Python.h").exists()),
    reason="needs gcc and Python's headers",
)


@pytest.fixture
def project(tmp_path):
    (tmp_path / "zephyr/core").mkdir(parents=True)
    files = {
        "setup.py": (ROOT / "setup.py").read_text().replace("\nVARIABLE = ", f"\n{CONSTANTS}VARIABLE = "),
        "setup.cfg": "[metadata]\nname = toy\n[options]\npackages = find:\n[options.extras_require]\ncompile = mypy\n",
        "zephyr/__init__.py": "",
        "zephyr/core/__init__.py": "",
        "zephyr/core/first.py": "from zephyr.core import wire\ndef double(n: int) -> int:\n    return wire.TWO * n\n",
        "zephyr/core/second.py": "",
        "zephyr/core/wire.py": "TWO = 2\nNOT_COMPILED_SO_HARMLESS: int = ''\n",
    }
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    return tmp_path


def call_hook(project, call, compiled="", **variables):
    return subprocess.run(
        [sys.executable, "-c", f"import setup; print(setup.{call})"],
        cwd=project,
        env=os.environ | {"ZEPHYRCACHE_COMPILED": compiled, "MYPYC_OPT_LEVEL": "0"} | variables,
        capture_output=True,
        text=True,
        check=False,
    )


def build_wheel(project, hook="build_wheel", **variables):
    """Return the wheel, the modules that are extensions in it, and the warnings."""
    result = call_hook(project, f"{hook}('dist')", **variables)
    assert result.returncode == 0, result.stdout + result.stderr
    wheel = project / "dist" / result.stdout.split()[-1]
    with zipfile.ZipFile(wheel) as archive:
        return wheel, {name.partition(".")[0] for name in archive.namelist() if name.endswith(".so")}, result.stderr


@pytest.mark.parametrize("variables", [{"compiled": "0"}, {"compiled": " Off"}, NO_COMPILER])
def test_a_build_of_the_source_does_not_ask_for_mypy(project, variables):
    assert call_hook(project, "get_requires_for_build_wheel()", **variables).stdout.split()[-1] == "[]"


@pytest.mark.parametrize(
    ("compiled", "error"), [("maybe", "ZEPHYRCACHE_COMPILED is 'maybe'. Use 1"), ("TRUE", "no working C compiler")]
)
def test_an_impossible_demand_is_a_clear_error(project, compiled, error):
    result = call_hook(project, "build_wheel('dist')", compiled, **NO_COMPILER)
    assert result.returncode == 1
    assert error in result.stderr


def test_an_editable_installation_is_not_compiled(project):
    wheel, _, _ = build_wheel(project, "build_editable", compiled="1")
    assert wheel.name.endswith("none-any.whl")
    assert list(project.rglob("*.so")) == []


def test_without_a_compiler_the_source_is_built_and_no_old_extension_gets_in(project):
    (project / "build/lib/zephyr").mkdir(parents=True)
    (project / "build/lib/zephyr/old.so").touch()
    wheel, extensions, warnings = build_wheel(project, **NO_COMPILER)
    assert wheel.name.endswith("none-any.whl")
    assert extensions == set()
    assert "will run interpreted" in warnings


@pytest.mark.nightly
@needs_compiler
def test_a_package_is_compiled_except_for_the_listed_modules(project):
    assert call_hook(project, "get_requires_for_build_wheel()").stdout.split()[-1] == "['mypy']"
    wheel, extensions, _ = build_wheel(project)
    assert extensions == {"zephyr/_compiled__mypyc", "zephyr/core/first", "zephyr/core/second"}
    shutil.unpack_archive(wheel, project / "installed", "zip")
    program = "from zephyr.core.first import double; print(double(21), type(double).__name__)"
    said = subprocess.check_output([sys.executable, "-c", program], cwd=project / "installed", text=True)
    assert said == "42 builtin_function_or_method\n"


@pytest.mark.nightly
@needs_compiler
def test_a_compiler_that_fails_half_way_leaves_the_plain_source(project):
    compiler = project / "cc"
    compiler.write_text('#!/bin/sh\ncase "$*" in *core/second.c*) echo no second.c >&2; exit 1; esac\nexec gcc "$@"\n')
    compiler.chmod(0o755)
    wheel, extensions, warnings = build_wheel(project, CC=str(compiler))
    assert wheel.name.endswith("none-any.whl")
    assert extensions == set()
    assert "compiling failed" in warnings
    assert "no second.c" in warnings


@needs_compiler
def test_a_demanded_build_fails_on_a_type_error(project):
    (project / "zephyr/core/second.py").write_text("WRONG: int = ''\n")
    result = call_hook(project, "build_wheel('dist')", "1")
    assert result.returncode == 1
    assert "Incompatible types" in result.stdout + result.stderr


@pytest.mark.nightly
@needs_compiler
def test_a_module_is_compiled_at_its_level_and_what_runs_at_import_is_not_optimised(project):
    setup = project / "setup.py"
    setup.write_text(setup.read_text().replace("\nVARIABLE = ", '\nLEVELS["core/first"] = "2"\nVARIABLE = '))
    compiler = project / "cc"
    compiler.write_text(
        '#!/bin/sh\necho "$*" >>calls\n'
        'for word; do case "$word" in */batch-*.c) cp "$word" . ;; esac; done\nexec gcc "$@"\n'
    )
    compiler.chmod(0o755)
    build_wheel(project, CC=str(compiler), compiled="1", MYPYC_OPT_LEVEL="")
    calls = (project / "calls").read_text().splitlines()
    for level, module in (("2", "first"), ("1", "second")):
        [call] = [call for call in calls if f"/batch-{level}-0.c " in call]
        assert [word for word in call.split() if word.startswith("-O")][-1] == f"-O{level}"
        marked = [line for line in (project / f"batch-{level}-0.c").read_text().splitlines() if "optimize(" in line]
        assert any(f"CPyDef_{module}_____top_level__" in line for line in marked)
        assert not any("double" in line for line in marked)


def test_each_level_of_optimisation_is_that_of_a_compiled_module(monkeypatch):
    monkeypatch.chdir(ROOT)
    setup = runpy.run_path("setup.py")
    sources = setup["compiled_sources"]()
    assert [start for start in setup["LEVELS"] if not any(name.startswith(f"zephyr/{start}") for name in sources)] == []
