"""The examples of the documents run: curl, the command line and Python, against three nodes.

The documents use the ports 8080 to 8084. Here each of them leads to one of the nodes of this test.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import urllib.request
from pathlib import Path

import pytest

from tests.support.waiting import WAIT_MAX_S
from zephyr.local.cluster import LocalCluster
from zephyr.local.process import loopback_nodes

ROOT = Path(__file__).parents[2]
SHELL_EXAMPLES = [
    ("docs/tutorial.md", "2. Store and read a value"),
]
SHELL = f"""
set -euo pipefail
curl() {{ command curl --silent --show-error --fail-with-body "$@"; }}
zephyr() {{ "{sys.executable}" -m zephyr "$@"; }}
"""


def section(document, title):
    """Return the text below a heading, up to the next one."""
    [text] = re.findall(
        rf"^#+ {re.escape(title)}\n(.*?)(?=^#|\Z)", (ROOT / document).read_text(), re.MULTILINE | re.DOTALL
    )
    return text


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    """Start three nodes, which find each other by gossip."""
    nodes = loopback_nodes(3, tmp_path_factory.mktemp("documented"))
    with LocalCluster(nodes, name=f"documented-{os.getpid()}"):
        # Some examples read the value that the first example of their page wrote.
        urllib.request.urlopen(urllib.request.Request(f"http://{nodes[0].http}/kv/greeting", b"hello", method="PUT"))
        yield nodes


def on_these(nodes, text):
    """Replace the ports of the documents by those of the nodes."""
    return re.sub(r"127\.0\.0\.1:808(\d)", lambda port: nodes[int(port[1]) % len(nodes)].http, text)


def shell_lines(document, title):
    return "".join(re.findall(r"```(?:sh|console)\n(.*?)```", section(document, title), re.DOTALL)).splitlines()


def typed(nodes, lines):
    """Run the commands among these lines, and return their output."""
    if shutil.which("curl") is None:
        pytest.skip("CURL IS MISSING: the commands of the documents were not tried")
    # Where a block shows output too, its commands begin with a dollar sign.
    commands = [line[2:] for line in lines if line.startswith("$ ")]
    commands = commands or [line for line in lines if not line.startswith(". .venv")]
    assert commands
    environment = {**os.environ, "ZEPHYR_URL": f"http://{nodes[0].http}"}
    done = subprocess.run(
        ["bash", "-c", SHELL + on_these(nodes, "\n".join(commands))],
        env=environment, capture_output=True, text=True, timeout=WAIT_MAX_S, check=False,
    )  # fmt: skip
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.mark.parametrize(("document", "title"), SHELL_EXAMPLES)
def test_commands_run_as_they_are_written(nodes, document, title):
    typed(nodes, shell_lines(document, title))


def test_the_readme_shows_the_real_output_of_its_examples(nodes, capsys):
    text = section("README.md", "First requests")
    [session] = re.findall(r"```console\n(.*?)```", text, re.DOTALL)
    lines = session.splitlines()
    assert typed(nodes, lines) == "".join(line for line in lines if not line.startswith("$ "))
    [code] = re.findall(r"```python\n(.*?)```", text, re.DOTALL)
    exec(on_these(nodes, code), {})  # noqa: S102  # the README's own
    assert capsys.readouterr().out == "b'hello'\n"


def test_the_function_of_the_tutorial_computes_only_in_its_first_run(nodes, capsys):
    [code] = re.findall(r"```python\n(.*?)```", section("docs/tutorial.md", "3. Cache a function"), re.DOTALL)
    for printed in ("computing\n700\n", "700\n"):
        program = {"__name__": "__main__"}
        exec(on_these(nodes, code), program)  # noqa: S102  # the tutorial's own
        program["cache"].close()
        assert capsys.readouterr().out == printed
