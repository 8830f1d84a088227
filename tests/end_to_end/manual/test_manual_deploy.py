"""The commands of docs/security.md print what it shows, on three secured nodes of one machine."""

import json
import re
import shutil
import sys
from pathlib import Path

import pytest

from tests.support.deploy.local_deployment import DEPLOY, Processes
from tests.support.manual import assert_shown, blocks, steps, typed
from tests.support.waiting import block_until

pytestmark = [pytest.mark.nightly, pytest.mark.skipif(not shutil.which("openssl"), reason="openssl is not installed")]

PAGE, SECTIONS = "docs/security.md", ("Tokens", "Rotating a token", "Audit log")
NODE = """
    node --id n{number} --http 808{index} --peer {peer} --gossip {gossip} --memory 64MiB --etcd none
    --join 127.0.0.1:7946,127.0.0.1:7947,127.0.0.1:7948 --gossip-keyring secrets/node/keyring
    --tokens secrets/node/tokens --tls-cert secrets/node/tls.crt --tls-key secrets/node/tls.key
"""
PORT = r"\b(?:808[0-2]|7[89]4[6-8]|6379|638[01])\b"
VARYING = (r"ring \d+", r"\d{4}-\S+Z", r"client=\S+", r"\d+ (?:s|min)\b", r"127\.0\.0\.1:\d+")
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
            if "zephyr token new " in command:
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
                assert_shown(shown, re.sub(NOTE, "", printed), VARYING)
            except AssertionError as difference:
                print(difference)  # noqa: T201  # shown when the test fails
                return False
            assert (code != 0) == shown.startswith("zephyr: "), command
            return True

        block_until(is_shown, f"`{command}` prints what the page shows")


def test_the_commands_for_a_secured_cluster_print_what_the_pages_show(tmp_path, monkeypatch):
    (tmp_path / "deploy").symlink_to(DEPLOY)
    monkeypatch.chdir(tmp_path)
    [creation] = blocks("docs/deployment.md", "1. Create the secrets", "console")
    [connection] = blocks("docs/deployment.md", "5. Connect from your own machine", "console")
    with Processes(tmp_path) as processes:
        reader = Reader(processes)
        reader.follow(creation)
        for index in range(3):
            arguments = NODE.format(number=index + 1, index=index, peer=7846 + index, gossip=7946 + index)
            processes.start(f"n{index + 1}", [sys.executable, "-m", "zephyr", *reader.local(arguments).split()])
        reader.follow(re.sub(r"10\.0\.0\.(\d):8080", lambda host: f"127.0.0.1:808{int(host[1]) - 1}", connection))
        for heading in SECTIONS:
            reader.follow("".join(blocks(PAGE, heading, "console")))
        assert [process.poll() for process in processes.running.values()] == [None] * 3


def test_a_node_that_would_be_open_is_refused_as_shown():
    [(command, shown)] = steps(*blocks(PAGE, "Security", "console"))
    assert typed([command]) == [(shown, 64)]
