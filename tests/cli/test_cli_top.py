"""`zephyr top` on a terminal."""

import os
import pty
import select

from lone_process import python
from waiting import WAIT_MAX_S, block_until


def test_the_screen_follows_the_cluster_until_q_is_pressed(node):
    for reason in ("first look", "later look"):
        silent = {"id": "n1", "reason": reason, "views": None, "info": None}
        node.will_answer(200, {"node": "n1", "now_unix_ms": 0, "nodes": [silent], "not_asked": []})
    screen, terminal = pty.openpty()
    command, shown = ("-m", "zephyr", "top", "--interval", "200ms"), bytearray()
    with (
        os.fdopen(screen, "r+b", 0) as user,
        os.fdopen(terminal),
        python(*command, stdin=terminal, stdout=terminal, env={**os.environ, "TERM": "xterm"}) as top,
    ):

        def text():
            while select.select([user], [], [], 0)[0]:
                shown.extend(user.read(1 << 16))
            assert b"Traceback" not in shown
            assert not top.log.text()
            return shown

        block_until(lambda: b"later look" in text(), "the table is refreshed")
        user.write(b"q")
        block_until(lambda: text() and top.poll() is not None, "it quits")
        assert top.wait(WAIT_MAX_S) == 0
