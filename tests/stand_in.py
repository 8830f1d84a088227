"""A scripted stand-in for a node, and helpers that run commands against it."""

from __future__ import annotations

import http.server
import json
import threading
from collections import deque

from zephyr.cli import main


class StandIn:
    """Gives the answers that a test has set, in order, and remembers the requests."""

    def __init__(self):
        self.answers = deque()
        self.requests = []
        stand_in = self

        class Handler(http.server.BaseHTTPRequestHandler):
            def answer(self):
                body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
                stand_in.requests.append((self.command, self.path, body, dict(self.headers)))
                status, headers, body = stand_in.answers.popleft()
                if status is None:  # Gone without an answer.
                    self.close_connection = True
                    return
                self.send_response(status)
                for name, value in headers.items():
                    self.send_header(name, value)
                self.send_header("Content-Length", str(len(body)))
                self.end_headers()
                self.wfile.write(b"" if self.command == "HEAD" else body)

            do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = do_PATCH = answer  # noqa: N815  # the names that http.server calls

            def log_message(self, *_):
                pass

        self.server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.address = f"127.0.0.1:{self.server.server_port}"
        self.url = f"http://{self.address}"
        self.thread = threading.Thread(target=self.server.serve_forever, kwargs={"poll_interval": 0.01})
        self.thread.start()

    def will_answer(self, status, body=b"", *, is_node=True, **headers):
        headers = {"X_Zephyr_Coordinator": "n1", **headers} if is_node else headers
        if not isinstance(body, bytes):
            body = json.dumps(body).encode()
        self.answers.append((status, {name.replace("_", "-"): value for name, value in headers.items()}, body))

    def close(self):
        self.server.shutdown()
        self.thread.join()
        self.server.server_close()


def run(capfdbinary, *arguments):
    """Return exit code, stdout and stderr of a command."""
    code = main(arguments)
    captured = capfdbinary.readouterr()
    return code, captured.out, captured.err.decode()


def refused(result, code):
    """Check that a command failed in one line with this code; return the line."""
    assert result[0] == code
    line = result[2]
    assert line.startswith("zephyr: ")
    assert line.count("\n") == 1
    return line
