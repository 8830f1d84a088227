"""What signals do to a node while it starts, serves and drains."""

import base64
import os
import signal

import pytest

from tests.support.processes.lone_process import get, node
from tests.support.waiting import WAIT_MAX_S, block_until

SIGNAL_DURING_IMPORTS = """
import os, runpy, sys
sys.addaudithook(lambda event, details: event == "import" and details[0] == "click" and os.kill(os.getpid(), {}))
runpy.run_module("zephyr", run_name="__main__")
"""


@pytest.mark.nightly
def test_repeated_sigterms_do_not_abort_the_drain():
    with node("--shutdown-delay", "500ms") as process:
        block_until(lambda: get(process.http, "/readyz")[0] == 200)
        block_until(lambda: process.terminate() or process.poll() is not None)
        assert process.returncode == 0
        assert process.log.text().count("drain_timeout=") == 1


@pytest.mark.nightly
def test_sigint_aborts_the_drain():
    with node("--shutdown-delay", "60s", "--drain-timeout", "100s") as process:
        block_until(lambda: get(process.http, "/readyz")[0] == 200)
        process.terminate()
        block_until(lambda: "leaving" in process.log.text())
        process.send_signal(signal.SIGINT)
        assert process.wait(WAIT_MAX_S) == 1
        assert "told twice to stop" in process.log.text()


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_stop_signal_has_a_handler_before_the_slow_imports(number):
    with node(program=("-c", SIGNAL_DURING_IMPORTS.format(number))) as process:
        assert process.wait(WAIT_MAX_S) == 0
        assert process.log.text() == ""


def test_a_sighup_during_the_start_is_handled_afterwards():
    with node(program=("-c", SIGNAL_DURING_IMPORTS.format(signal.SIGHUP))) as process:
        block_until(lambda: "keyring" in process.log.text() or process.poll() is not None)
        assert process.poll() is None


@pytest.mark.nightly
def test_a_key_file_that_hangs_holds_up_neither_requests_nor_the_exit(tmp_path):
    keys = tmp_path / "keys"
    keys.write_bytes(base64.b64encode(os.urandom(32)))
    with node("--gossip-keyring", str(keys)) as process:
        block_until(lambda: get(process.http, "/readyz")[0] == 200)
        keys.unlink()
        os.mkfifo(keys)
        process.send_signal(signal.SIGHUP)
        with keys.open("wb"):  # Returns when the node has begun to read.
            block_until(lambda: get(process.http, "/readyz")[0] == 200)
            process.terminate()
            assert process.wait(WAIT_MAX_S) == 0
