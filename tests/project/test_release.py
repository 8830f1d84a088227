"""The scripts, workflows and metadata of a release.

The scripts run in a repository of a few files, where Docker, twine and gh are programs that note their calls.
"""

import configparser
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
FIRST_ON_NODE_24 = {
    "actions/cache": 5, "actions/checkout": 5, "actions/download-artifact": 7, "actions/setup-go": 6,
    "actions/setup-node": 5, "actions/setup-python": 6, "actions/upload-artifact": 6, "azure/setup-helm": 5,
    "actions/setup-java": 5, "mamba-org/setup-micromamba": 3,
}  # fmt: skip
"""The first major version of each action that runs on Node 24. GitHub has retired Node 20."""
ADVISORY = {
    f".ci/nightly {job}" for job in ("seeds", "operate-samples", "fuzz", "mutations", "newest", "kind", "builds")
}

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
        ".venv/bin/make": "#!/bin/sh\n",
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


def workflow(name):
    return yaml.safe_load((ROOT / f".github/workflows/{name}.yml").read_text())


def with_called(jobs):
    """Yield these jobs. One that calls a workflow stands for the jobs of that."""
    for job in jobs:
        yield from with_called(workflow(Path(job["uses"]).stem)["jobs"].values()) if "uses" in job else [job]


def commands_of(jobs):
    return {
        step.get("run", step.get("with", {}).get("command", "")).replace("${{ matrix.job }}", name)
        for job in jobs
        for step in job["steps"]
        for name in job.get("strategy", {}).get("matrix", {}).get("job", [""])
    }


def metadata(folder):
    setup = configparser.ConfigParser()
    setup.read(ROOT / folder / "setup.cfg", encoding="utf-8")
    return setup["metadata"]


def pythons(folder):
    return re.findall(r"Python :: (3\.\d+)", metadata(folder)["classifiers"])


def test_the_workflow_builds_every_part_and_tries_the_files():
    steps = workflow("release")["jobs"]["build"]["steps"]
    parts = re.search(r'^run_parts "(.*?)"', (ROOT / ".ci/release").read_text(), re.MULTILINE)[1]
    commands = [step["run"] for step in steps if "run" in step]
    assert commands == [f".ci/release {parts}", ".ci/release-check artifacts"]


def test_all_jobs_of_both_tiers_block_publishing_except_the_advisory_ones():
    jobs = workflow("release")["jobs"]
    blocking = list(with_called(jobs[name] for name in jobs["publish"]["needs"]))
    everything = {
        f"{script} {job}"
        for script in (".ci/run", ".ci/nightly")
        for job in subprocess.check_output([ROOT / script, "--list"], text=True).split()
    }
    assert everything - commands_of(blocking) == ADVISORY
    assert not [job for job in blocking if "macos" in job["runs-on"] or "continue-on-error" in job]
    assert jobs["publish"]["if"] == "github.ref_type == 'tag'"  # `always()` would ignore what it needs.


def test_the_advisory_jobs_run_for_a_tag_and_at_night():
    advisory = workflow("advisory")
    triggers, jobs = advisory[True], advisory["jobs"].values()  # YAML reads `on` as a boolean.
    assert triggers["push"] == workflow("release")[True]["push"]
    assert triggers["schedule"]
    assert commands_of(jobs) >= ADVISORY
    assert [job for job in jobs if "macos" in job["runs-on"]]
    assert not [job for job in jobs if {"if", "continue-on-error"} & job.keys()]


def test_no_action_needs_a_retired_runtime():
    texts = "".join(path.read_text() for path in ROOT.glob(".github/**/*.yml"))
    used = set(re.findall(r"uses: (\S+)@v?(\w+)", texts))
    assert {action for action, _ in used} == FIRST_ON_NODE_24.keys()
    assert not [(action, major) for action, major in used if int(major) < FIRST_ON_NODE_24[action]]


def test_the_workflow_has_each_python_of_the_classifiers_up_to_3_15():
    steps = workflow("release")["jobs"]["build"]["steps"]
    [installed] = [step["with"]["python-version"].split() for step in steps if "setup-python" in step.get("uses", "")]
    assert sorted(installed) == [pythons("client")[0], *pythons(".")]
    assert set(pythons(".")) <= set(pythons("client"))
    assert (ROOT / ".python-version").read_text().split() == pythons(".")[:1]
    assert "3.15" in installed
    searched = re.search(r"^PYTHONS := .*", (ROOT / "Makefile").read_text(), re.MULTILINE)[0]
    assert sorted(re.findall(r"3\.\d+", searched)) == pythons(".")


@pytest.mark.parametrize("folder", [".", "client"], ids=["server", "client"])
def test_the_description_of_a_package_works_on_pypi(folder):
    text = (ROOT / folder / metadata(folder)["long_description"].removeprefix("file: ")).read_text()
    targets = re.findall(r"""(?:]\(|^\[.+]: *|\b(?:src|href)=["']?)([^\s)"']+)""", text, re.MULTILINE)
    assert not [target for target in targets if not target.startswith("https://")]
    assert "```mermaid" not in text  # PyPI shows the source of a diagram.
    assert not re.search(r"\b(not|neither)\b[^.]*\bPyPI", text, re.IGNORECASE)


def test_the_image_is_built_with_the_description_of_its_package():
    name = metadata(".")["long_description"].removeprefix("file: ")
    assert f"!{name}" in (ROOT / ".dockerignore").read_text().split()
    assert name in (ROOT / "deploy/Dockerfile").read_text().split()


def test_the_maintainer_is_told_what_a_first_upload_needs():
    section = " ".join((ROOT / "CONTRIBUTING.md").read_text().partition("### The first release")[2].split())
    for words in ("entire account", "`PYPI_TOKEN`", *(f"`{metadata(folder)['name']}`" for folder in (".", "client"))):
        assert words in section


def test_the_job_for_the_dashboards_installs_exact_versions():
    packages = re.search(
        r"^PACKAGES = .*", (ROOT / "tests/monitoring/test_grafana_schema.py").read_text(), re.MULTILINE
    )
    assert all(re.search(r"@\d+\.\d+\.\d+$", name) for name in re.findall(r'"(.*?)"', packages[0]))
