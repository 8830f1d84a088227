"""The build backend of the lone client, which has no source of its own.

See docs/internals/decisions/client.md#standalone-package.

Each hook assembles a plain setuptools project in a temporary folder, and lets setuptools build that. The source
distribution is that project, so it needs neither this file nor the repository.

    zephyr/client/*.py          zephyr_client/*.py, and likewise for its folders
    zephyr/text/readers.py      zephyr_client/_shared/text/readers.py, and so on for all of SHARED
"""

import os
import re
import shutil
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

from setuptools import build_meta

HERE = Path(__file__).resolve().parent
SERVER = HERE.parent / "zephyr"
SHARED = ("errors", "system.clock", "text.address_settings", "text.readers", "text.redact")
"""The modules outside `zephyr.client` that it may import."""
PYPROJECT = '[build-system]\nrequires = ["setuptools>=70.1"]\nbuild-backend = "setuptools.build_meta"\n'
_IMPORT = re.compile(r"^( *(?:from|import) )(zephyr\b[\w.]*)", re.MULTILINE)


def lone_name(module: str) -> str:
    """Return the name that a module has in the lone client. Raises ValueError if it is no part of it."""
    if module.split(".")[1:2] == ["client"]:
        return module.replace(".", "_", 1)
    if module.removeprefix("zephyr.") in SHARED:
        return module.replace("zephyr.", "zephyr_client._shared.", 1)
    raise ValueError(f"the client imports {module}, which is not among SHARED in client/backend.py")


def assemble(project: Path) -> None:
    """Write the project into an empty folder."""
    package = project / "zephyr_client"
    files = {source: package / source.relative_to(SERVER / "client") for source in SERVER.glob("client/**/*.py")}
    for path in (f"{name.replace('.', '/')}.py" for name in SHARED):
        files[SERVER / path] = package / "_shared" / path
    for source, target in files.items():
        target.parent.mkdir(parents=True, exist_ok=True)
        (target.parent / "__init__.py").touch()
        text = _IMPORT.sub(lambda found: found[1] + lone_name(found[2]), source.read_text(encoding="utf-8"))
        target.write_bytes(text.encode())
    [version] = re.findall(r"^__version__ = .*", (SERVER / "__init__.py").read_text(encoding="utf-8"), re.MULTILINE)
    with (package / "__init__.py").open("ab") as file:
        file.write(f"\n\n{version}\n".encode())
    (package / "py.typed").touch()
    (project / "pyproject.toml").write_bytes(PYPROJECT.encode())
    for source in (HERE / "setup.cfg", HERE / "README.md", HERE.parent / "LICENSE"):
        shutil.copy(source, project)


def _build(hook: Callable[[str, Any], str], directory: str, config_settings: Any) -> str:
    before, output = Path.cwd(), Path(directory).resolve()
    with tempfile.TemporaryDirectory(prefix="zephyrcache-client-") as project:
        assemble(Path(project))
        os.chdir(project)
        try:
            return hook(str(output), config_settings)
        finally:
            os.chdir(before)


def build_sdist(sdist_directory: str, config_settings: Any = None) -> str:
    """Build the source distribution, and return its name."""
    return _build(build_meta.build_sdist, sdist_directory, config_settings)


def build_wheel(wheel_directory: str, config_settings: Any = None, metadata_directory: Any = None) -> str:  # noqa: ARG001 - PEP 517 names it
    """Build the wheel, and return its name."""
    return _build(build_meta.build_wheel, wheel_directory, config_settings)
