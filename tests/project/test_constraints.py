"""constraints.txt against the declared dependencies. `make constraints` repairs a failure here."""

import configparser
import re
import tomllib
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

ROOT = Path(__file__).parents[2]
SETUP = configparser.ConfigParser()
SETUP.read(ROOT / "setup.cfg", encoding="utf-8")
PYTHONS = re.findall(r"Python :: (3\.\d+)", SETUP["metadata"]["classifiers"])


def requirements(*texts):
    return [Requirement(line) for text in texts for line in text.splitlines() if line and not line.startswith("#")]


def on_machine(items, python, system="Linux", processor="x86_64"):
    machine = {"python_version": python, "python_full_version": f"{python}.0"}
    machine |= {"platform_system": system, "sys_platform": system.lower(), "platform_machine": processor}
    return [item for item in items if item.marker is None or item.marker.evaluate(machine)]


@pytest.fixture(scope="module")
def pins():
    return requirements((ROOT / "constraints.txt").read_text())


def test_the_file_has_only_exact_versions_and_names_no_server(pins):
    assert "://" not in (ROOT / "constraints.txt").read_text()
    assert [pin for pin in pins if pin.extras or [item.operator for item in pin.specifier] != ["=="]] == []


@pytest.mark.parametrize(("system", "processor"), [("Linux", "x86_64"), ("Darwin", "arm64"), ("Darwin", "x86_64")])
@pytest.mark.parametrize("python", PYTHONS)
def test_each_declared_dependency_has_one_pinned_version_within_its_range(pins, python, system, processor):
    declared = requirements(
        SETUP["options"]["install_requires"],
        *SETUP["options.extras_require"].values(),
        *tomllib.loads((ROOT / "pyproject.toml").read_text())["build-system"]["requires"],
        (ROOT / "tests/redis_clients/requirements.txt").read_text(),
        (ROOT / "tools/requirements.txt").read_text(),
    )
    pinned = on_machine(pins, python, system, processor)
    versions = {pin.name: str(pin.specifier).removeprefix("==") for pin in pinned}
    assert len(versions) == len(pinned)
    for item in on_machine(declared, python, system, processor):
        name = canonicalize_name(item.name)
        assert name in versions, f"run make constraints ONLY={name}"
        assert versions[name] in item.specifier, f"run make constraints ONLY={name}"


@pytest.mark.parametrize("python", PYTHONS)
def test_each_python_gets_lua_without_an_extra(python):
    installed = requirements(SETUP["options"]["install_requires"])
    assert "lupa" in {item.name for item in on_machine(installed, python)}
