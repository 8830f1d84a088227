"""A stand-in for a node that stops at some stage of each request."""

import contextlib
import socket
import socketserver
import threading

from tests.support.clients.model_cluster import routing

STAGES = ("connect", "accept", "head", "body")


class HangingNode(socketserver.ThreadingTCPServer):
    """Answers each key with its own name. A connection that hangs stays in `open` until the client closes it."""

    daemon_threads = True
    request_queue_size = 256

    def __init__(self, name, tls=None, hangs_at=None):
        super().__init__(("127.0.0.1", 0), None)
        self.name, self.tls, self.hangs_at, self.open = name, tls, hangs_at, set()
        self.before_response = lambda _target: None
        self.url = f"{'https' if tls else 'http'}://127.0.0.1:{self.server_address[1]}"
        if hangs_at == "connect":  # With a full backlog, the kernel drops further attempts.
            self.socket.listen(0)
            self._stop = socket.create_connection(self.server_address).close
        else:
            threading.Thread(target=self.serve_forever, args=(0.01,), name="node").start()
            self._stop = self.shutdown

    def __exit__(self, *_):
        self._stop()
        self.server_close()

    def finish_request(self, request, _address):
        threading.current_thread().name = "node"
        self.open.add(request)
        with contextlib.suppress(OSError):
            is_secure = self.tls and self.hangs_at != "accept"
            with self.tls.wrap_socket(request, server_side=True) if is_secure else request as wire:
                while data := wire.recv(1 << 16):
                    if self.hangs_at in (None, "body"):
                        self._respond(wire, data)
        self.open.remove(request)

    def _respond(self, wire, request):
        self.before_response(target := request.split()[1])
        body = routing(3) if target == b"/cluster/routing" else self.name
        head = b"HTTP/1.1 200 OK\r\nX-Zephyr-Coordinator: %b\r\nContent-Length: %d\r\n" % (self.name, len(body))
        closing = b"Connection: close\r\n" if b"Connection: close" in request else b""
        wire.sendall(head + closing + b"\r\n" + (body[:1] if self.hangs_at else body))


PROGRAM = """
import os, sys, threading, time
from concurrent.futures import ThreadPoolExecutor
from zephyr.client import Client
cache = Client(sys.argv[2:], ca=sys.argv[1], shuffle=False, timeout=3600)
for _ in range(2):
    if not os.fork():
        with ThreadPoolExecutor(8) as pool:
            assert set(pool.map(cache.get, "abcdefgh")) == {b"well"}
        cache.close()
        while any(thread.name.endswith("(work)") for thread in threading.enumerate()):
            time.sleep(0.01)
        sys.exit()
    assert os.waitpid(-1, 0)[1] == 0
    assert cache.get("k") == b"well"
cache.close()
"""
"""Reads from eight threads in a forked process, before and after its parent has found the first node hung."""
