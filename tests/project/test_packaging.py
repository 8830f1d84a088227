"""The packages that an installation adds to an environment that it shares with other programs."""

import ast
import configparser
import os
import re
import runpy
import subprocess
import sys
from importlib.metadata import distribution, packages_distributions
from pathlib import Path

ROOT = Path(__file__).parents[2]


def test_one_top_level_package_is_installed():
    assert (distribution("zephyrcache").read_text("top_level.txt") or "").split() == ["zephyr"]


def test_every_imported_package_is_a_declared_dependency():
    setup = configparser.ConfigParser()
    setup.read(ROOT / "setup.cfg", encoding="utf-8")
    requirements = setup["options"]["install_requires"] + setup["options.extras_require"]["otel"]
    bounded = set(re.findall(r"^([\w-]+)>=", requirements, re.MULTILINE))
    imported = set()
    for path in ROOT.glob("zephyr/**/*.py"):
        # The compiler's own types, such as i64, are imported only for it, and never at run time.
        source = path.read_bytes().replace(
            b"if TYPE_CHECKING:\n    from mypy_extensions ", b"if TYPE_CHECKING:\n    from typing "
        )
        for node in ast.walk(ast.parse(source)):
            if isinstance(node, ast.Import):
                imported.update(alias.name.partition(".")[0] for alias in node.names)
            elif isinstance(node, ast.ImportFrom) and not node.level:
                imported.add(node.module.partition(".")[0])
    providers = packages_distributions()
    standard = sys.stdlib_module_names | {"annotationlib"}  # Only Python 3.14 and later import that.
    hosts = {"pytest", "django", "asgiref"}  # They are there before they load our plugin or backend.
    undeclared = {
        module
        for module in imported - standard - hosts - {"zephyr", "typing_extensions"}
        if bounded.isdisjoint(name.lower().replace("_", "-") for name in providers.get(module, ()))
    }
    assert undeclared == set()


def test_make_installs_the_client_again_after_a_change_of_any_file_that_it_is_made_of(tmp_path):
    shared = runpy.run_path(ROOT / "client/backend.py")["SHARED"]
    sources = ["client/setup.cfg", "zephyr/__init__.py", "zephyr/client/django/__init__.py"]
    sources += [f"zephyr/{name.replace('.', '/')}.py" for name in shared]
    for stamp in (".installed-client", ".installed-runtime"):
        (tmp_path / stamp).touch()

    def plan(*options):
        command = ["make", "--dry-run", *options, "dev", f"VENV={tmp_path}", "COMPILED=0"]
        return subprocess.check_output(command, cwd=ROOT, env={"PATH": os.environ["PATH"]}, text=True)

    assert "./client" not in plan()
    assert [source for source in sources if "./client" not in plan("--what-if", source)] == []
