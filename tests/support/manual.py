"""Reads the examples of the manual, runs them, and compares their output with what the page shows.

A `console` block is a session: a command begins with `$ `, and its output follows. A program is a `python` block, and
the next `text` block has its output. In shown output, `...` stands for any text that was left out.
"""

import doctest
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.waiting import NEVER_S

ROOT = Path(__file__).resolve().parents[2]
FENCE = re.compile(r"^( *)```(\w*)\n(.*?)^\1```$", re.MULTILINE | re.DOTALL)
SHELL = f"""
exec 2>&1
curl() {{ command curl --silent --show-error "$@"; }}
zephyr() {{ "{sys.executable}" -m zephyr "$@"; }}
python() {{ "{sys.executable}" "$@"; }}
"""
END = "\x1e"


def anchors(page):
    """Return the anchors that a Git host gives the headings of a page, and those that the page sets itself."""
    prose = re.sub(r"```.*?```", "", page.read_text(), flags=re.DOTALL)
    titles = re.findall(r"^#+ (.+)", prose, re.MULTILINE)
    explicit = re.findall(r'<a id="([\w-]+)"></a>', prose)
    return set(explicit) | {re.sub(r"[^\w -]", "", title).lower().replace(" ", "-") for title in titles}


def section(page, heading):
    """Return the text below a heading, up to the next one."""
    text = (ROOT / page).read_text()
    prose = FENCE.sub(lambda block: " " * len(block[0]), text)  # A comment in a block is no heading.
    [found] = re.finditer(rf"^#+ {re.escape(heading)}\n(.*?)(?=^#|\Z)", prose, re.MULTILINE | re.DOTALL)
    return text[found.start(1) : found.end(1)]


def blocks(page, heading, language):
    """Return the blocks of one language below a heading. There must be one at least."""
    found = FENCE.findall(section(page, heading))
    chosen = [re.sub(rf"(?m)^{indent}", "", code) for indent, name, code in found if name == language]
    assert chosen, f"{page} has no {language} block under '{heading}'"
    return chosen


def on_these(nodes, text):
    """Replace the manual's HTTP addresses, with the ports from 8080 on, by those of the nodes."""
    return re.sub(r"(?:127\.0\.0\.1|localhost):808(\d)", lambda port: nodes[int(port[1]) % len(nodes)].http, text)


def steps(session):
    """Return each command of a session with the output that is shown for it. A backslash continues a command."""
    return re.findall(r"^\$ ((?:.*\\\n)*.*)\n((?:(?!\$ ).*\n)*)", session, re.MULTILINE)


def typed(commands, *, cwd=None, **variables):
    """Run commands in one shell. Return the output and the exit code of each."""
    if shutil.which("curl") is None:
        pytest.skip("CURL IS MISSING: the commands of the manual were not tried")
    script = SHELL + "".join(f"{command}\nprintf '{END}%s{END}' $?\n" for command in commands)
    done = subprocess.run(
        ["bash", "-c", script], cwd=cwd, env=os.environ | variables, capture_output=True, text=True, timeout=NEVER_S,
        check=True,
    )  # fmt: skip
    parts = done.stdout.split(END)[:-1]
    return list(zip(parts[::2], map(int, parts[1::2]), strict=True))


def assert_shown(shown, printed, varying=()):
    """Compare output with the page, apart from white space and from what matches one of the patterns `varying`."""
    masked = [shown, printed]
    for pattern in varying:
        masked = [re.sub(pattern, "<varies>", text) for text in masked]
    flags = doctest.ELLIPSIS | doctest.NORMALIZE_WHITESPACE
    is_same = doctest.OutputChecker().check_output(*masked, flags)
    assert is_same, f"The manual shows\n{shown}\nbut the output is\n{printed}"


def check_session(nodes, session, *, varying=(), failing=(), cwd=None):
    """Play a session against the nodes. Only a command with one of the words `failing` may exit with an error."""
    commands, shown = zip(*steps(on_these(nodes, session)), strict=True)
    results = typed(commands, cwd=cwd, ZEPHYR_URL=f"http://{nodes[0].http}")
    for command, wanted, (printed, code) in zip(commands, shown, results, strict=True):
        assert code == 0 or any(word in command for word in failing), f"{command}\n{printed}"
        assert_shown(wanted, printed, varying)
