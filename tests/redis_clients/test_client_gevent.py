"""`Client` in a process that gevent has patched, as gunicorn's and Celery's workers do."""

import subprocess
import sys
import threading

import pytest

from tests.support.cli.scripted_node import server_tls
from tests.support.clients.hanging_node import PROGRAM, STAGES, HangingNode
from tests.support.waiting import NEVER_S, WAIT_MAX_S

pytestmark = pytest.mark.clients


@pytest.mark.nightly(but=["connect", "body"])
@pytest.mark.parametrize("stage", STAGES)
def test_greenlets_leave_a_hung_node(stage, tmp_path):
    tls, ca = server_tls(tmp_path)
    program = "from gevent import monkey; monkey.patch_all()" + PROGRAM
    with HangingNode(b"hung", tls, stage) as hung, HangingNode(b"well", tls) as well:
        command = [sys.executable, "-Werror::ResourceWarning", "-c", program, ca, hung.url, well.url]
        assert b"ResourceWarning" not in subprocess.run(command, check=True, capture_output=True).stderr


IN_ORDER = """
import sys
import gevent
from gevent import monkey
order, ca, *urls = sys.argv[1:]
if order == "threads unpatched":
    monkey.patch_all(thread=False)
from zephyr.client import Client
cache = Client(urls, ca=ca or None, shuffle=False, timeout=3600)
if order == "used first":
    cache.get("k")
if order != "threads unpatched":
    monkey.patch_all()
for key in ("k", "k", "first hangs", "second hangs"):
    gevent.joinall([gevent.spawn(cache.get, key) for _ in range(2)], raise_error=True)
"""


@pytest.mark.nightly(but=["False-made first", "True-used first", "False-threads unpatched"])
@pytest.mark.parametrize("order", ["made first", "used first", "threads unpatched"])
@pytest.mark.parametrize("has_tls", [False, True])
def test_greenlets_share_a_client_whenever_and_however_the_process_was_patched(order, has_tls, tmp_path):
    (tls, ca), thaw = server_tls(tmp_path) if has_tls else (None, ""), threading.Event()
    with HangingNode(b"a", tls) as first, HangingNode(b"b", tls) as second:
        first.before_response = lambda target: b"first" in target and thaw.wait(NEVER_S)
        second.before_response = lambda target: b"second" in target and thaw.wait(NEVER_S)
        command = [sys.executable, "-c", IN_ORDER, order, ca, first.url, second.url]
        try:
            assert (
                b"Traceback" not in subprocess.run(command, check=True, capture_output=True, timeout=WAIT_MAX_S).stderr
            )
        finally:
            thaw.set()
