"""The scripts of a release, in a repository of a few files. Docker, twine and gh are programs that note their calls."""

import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest
import yaml

ROOT = Path(__file__).parents[2]
WHEEL = f"zephyrcache-1.2.3-cp313-cp313-manylinux2014_{os.uname().machine}.whl"
DOCKER = """echo "${0##*/} $*" >>"$CALLS"
case "$1" in
    pull) exit "${PULL_STATUS:-0}" ;;
    images) echo "${STAND_IN:-}" ;;
esac"""

pytestmark = pytest.mark.skipif(not shutil.which("git"), reason="needs git")


@pytest.fixture
def files(tmp_path):
    folder = tmp_path / "repository/dist/release"
    folder.mkdir(parents=True)
    (folder / WHEEL).write_text("wheel")
    return folder


@pytest.fixture
def run(tmp_path, files):
    repository = tmp_path / "repository"
    shutil.copytree(ROOT / ".ci", repository / ".ci")
    texts = {
        "setup.cfg": (ROOT / "setup.cfg").read_text(),
        "zephyr/__init__.py": '__version__ = "1.2.3"\n',
        "deploy/Dockerfile": "ARG PYTHON_IMAGE=python:3.13-slim\n",
    } | {f".venv/bin/{name}": f"#!/bin/sh\n{DOCKER}\n" for name in ("docker", "twine", "gh")}
    for name, text in texts.items():
        (repository / name).parent.mkdir(parents=True, exist_ok=True)
        (repository / name).write_text(text)
        (repository / name).chmod(0o755)
    commit = "git init -q && git add deploy zephyr && git -c user.name=a -c user.email=a@example.com commit -qm first"
    subprocess.run(["sh", "-c", commit], cwd=repository, check=True)

    def run(script, *parts, **variables):
        variables |= {"CALLS": str(tmp_path / "calls"), "PATH": f"{repository}/.venv/bin:{os.environ['PATH']}"}
        return subprocess.run(
            [repository / ".ci" / script, *parts], env=variables, capture_output=True, text=True, check=False
        )

    return run


@pytest.mark.parametrize(
    ("parts", "variables", "error"),
    [
        (["sums", "wheel"], {}, "there is no part 'wheel'"),
        (["sums"], {"TAG": "v1.2.4"}, "the tag is v1.2.4"),
        (["image"], {"PULL_STATUS": "1"}, "cannot pull python:3.13-slim"),
        (["image"], {"STAND_IN": "0123abcd"}, "holds this machine's settings"),
    ],
)
def test_what_cannot_be_released_is_an_error_and_adds_no_file(run, files, parts, variables, error):
    result = run("release", *parts, **variables)
    assert result.returncode == 1
    assert error in result.stderr
    assert [file.name for file in files.iterdir()] == [WHEEL]


def test_changes_that_are_not_committed_stop_a_release(run, files):
    (files.parents[1] / "deploy/Dockerfile").write_text("changed")
    assert "commit or stash" in run("release", "sums").stderr


def test_the_files_that_have_checksums_are_published_under_the_owners_name(run, files, tmp_path):
    variables = {"TAG": "v1.2.3", "IMAGE_REPOSITORY": "registry.example/Owner/Cache", "TWINE_PASSWORD": "secret"}
    variables |= {"REGISTRY_USER": "Owner", "REGISTRY_TOKEN": "secret"}
    for name in ("zephyrcache-1.2.3.tar.gz", "zephyrcache-site-1.2.3.tar.gz"):
        (files / name).write_text(name)
    assert run("release", "image", "sums", **variables).returncode == 0
    (files / "stray").touch()
    assert "not those of SHA256SUMS" in run("publish", **variables).stderr
    assert "push" not in (tmp_path / "calls").read_text()

    (files / "stray").unlink()
    assert run("publish", **variables).returncode == 0
    calls = (tmp_path / "calls").read_text()
    assert re.search(r"^docker build .*--build-arg ZEPHYRCACHE_COMPILED=1 ", calls, re.MULTILINE)
    assert f"docker push registry.example/owner/cache:1.2.3-{os.uname().machine}\n" in calls
    assert f"--skip-existing ./{WHEEL} zephyrcache-1.2.3.tar.gz\n" in calls
    assert set(calls.splitlines()[-1].partition(" -- ")[2].split()) == {file.name for file in files.iterdir()}
    assert "secret" not in calls


def test_the_workflow_builds_every_part_and_tries_the_files():
    steps = yaml.safe_load((ROOT / ".github/workflows/release.yml").read_text())["jobs"]["build"]["steps"]
    parts = re.search(r'^run_parts "(.*?)"', (ROOT / ".ci/release").read_text(), re.MULTILINE)[1]
    commands = [step["run"] for step in steps if "run" in step]
    assert commands == [f'make release PARTS="{parts}"', "make release-check PARTS=artifacts"]
