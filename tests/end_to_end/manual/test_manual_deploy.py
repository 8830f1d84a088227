"""The trial of docs/security.md: three secured nodes, started and used as the page says."""

import json
import re
import shlex
import shutil
import sys
from pathlib import Path

import pytest

from tests.support.deploy.local_deployment import DEPLOY, Processes
from tests.support.manual import assert_shown, blocks, steps, typed
from tests.support.waiting import block_until

pytestmark = [pytest.mark.nightly, pytest.mark.skipif(not shutil.which("openssl"), reason="openssl is not installed")]

PAGE, TRIAL = "docs/security.md", "Trying three secured nodes on one machine"
LATER_SECTIONS = ("Tokens", "Rotating a token", "Audit log", "TLS for clients")
PORT = r"\b(?:808[0-2]|7[89]4[6-8]|6379|638[01])\b"
VARYING = (r"ring \d+", r"\d{4}-\S+Z", r"client=\S+", r"\d+ (?:s|min)\b", r"127\.0\.0\.1:\d+")
FRAME = r"[\u2500-\u257f]"
"""A table has no frame in a pipe."""
NOTE = r"(?m)^note: .*\n"
"""What `zephyr health` adds on a busy machine."""


class Reader:
    """Types the commands of the page, with free ports in place of its own."""

    def __init__(self, processes):
        self.processes = processes
        self.exports = []

    def local(self, text):
        return re.sub(PORT, lambda port: str(self.processes.ports[port[0]]), text)

    def follow(self, session):
        for command, shown in steps(self.local(session)):
            if command.startswith("export "):
                self.exports.append(command)
            else:
                self.repeat_until_shown(command, shown)
            if command.startswith("zephyr token new "):
                block_until(self.have_all_loaded, "all nodes have loaded the new token")

    def have_all_loaded(self):
        """The page waits for that too. The list cannot vouch for a use from before the last node knew the token."""
        printed, code = typed([*self.exports, "zephyr token list -o json"])[-1]
        holders = [len(row["lines"]) for row in json.loads(printed)["tokens"]] if code == 0 else []
        return holders == [3] * len(Path("secrets/node/tokens").read_text().splitlines())

    def repeat_until_shown(self, command, shown):
        """Nodes need a moment to form a cluster, and to load a changed file."""

        def is_shown():
            printed, code = typed([*self.exports, command])[-1]
            try:
                assert_shown(re.sub(FRAME, "", shown), re.sub(NOTE, "", printed), VARYING)
            except AssertionError as difference:
                print(difference)  # noqa: T201  # shown when the test fails
                return False
            assert (code != 0) == shown.startswith("zephyr: "), command
            return True

        block_until(is_shown, f"`{command}` prints what the page shows")


def test_the_trial_prints_what_the_page_shows(tmp_path, monkeypatch):
    (tmp_path / "deploy").symlink_to(DEPLOY)
    monkeypatch.chdir(tmp_path)
    creation, *sessions = blocks(PAGE, TRIAL, "console")
    [settings], [nodes] = blocks(PAGE, TRIAL, "toml"), blocks(PAGE, TRIAL, "sh")
    with Processes(tmp_path) as processes:
        reader = Reader(processes)
        reader.follow(creation)
        (tmp_path / "trial.toml").write_text(reader.local(settings))
        for arguments, name in re.findall(r"zephyr (.*) 2> (\w+)\.log &", reader.local(nodes)):
            processes.start(name, [sys.executable, "-m", "zephyr", *shlex.split(arguments)])
        for session in (*sessions, *(block for title in LATER_SECTIONS for block in blocks(PAGE, title, "console"))):
            reader.follow(session)
        reader.follow("$ zephyr health --cluster\nhealthy: ring 1 has 3 owners, and all data is fully replicated\n")
        assert [process.poll() for process in processes.running.values()] == [None] * 3
