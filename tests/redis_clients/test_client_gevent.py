"""`Client` in a process that gevent has patched, as gunicorn's and Celery's workers do."""

import subprocess
import sys

import pytest

from tests.support.cli.scripted_node import server_tls
from tests.support.clients.hanging_node import PROGRAM, STAGES, HangingNode

pytestmark = pytest.mark.clients


@pytest.mark.parametrize("stage", STAGES)
def test_greenlets_leave_a_hung_node(stage, tmp_path):
    tls, ca = server_tls(tmp_path)
    program = "from gevent import monkey; monkey.patch_all()" + PROGRAM
    with HangingNode(b"hung", tls, stage) as hung, HangingNode(b"well", tls) as well:
        command = [sys.executable, "-Werror::ResourceWarning", "-c", program, ca, hung.url, well.url]
        assert b"ResourceWarning" not in subprocess.run(command, check=True, capture_output=True).stderr
