"""An application in a pod, which uses the cache through the Service `zephyr`. It needs only the standard library.

It answers each line of its input with a line of JSON:

    fill     writes the first keys
    start    starts three clients without retries: HTTP on a kept connection, HTTP on new ones, and Redis on a kept one
    stop     stops them, and reports their requests
    count    reads the first keys, and each further one whose write was acknowledged
"""

import contextlib
import http.client
import itertools
import json
import os
import select
import socket
import ssl
import sys
import threading
import time

HOST, HTTP_PORT, REDIS_PORT = "zephyr", 8080, 6379
FIRST_KEYS = [f"first-{number}" for number in range(1000)]
PAUSE_S = 0.5
TIMEOUT_S = 30
BATCH_KEYS = 100
BATCH_TRIES = 10
NETWORK_ERRORS = (OSError, http.client.HTTPException)


class FailedError(Exception):
    """The cache gave another answer than the right one."""


def value_of(key):
    return f"value-of-{key}"


class Connection:
    """It opens when it is needed. Like a pool, it notices before a request that the server has closed it."""

    def __init__(self, tls, token):
        self.tls, self.token, self.socket = tls, token, None

    def open(self, port):
        """Return whether the connection is a new one."""
        if self.socket and not select.select([self.socket], [], [], 0)[0]:
            return False
        self.close()
        self.socket = self.tls.wrap_socket(socket.create_connection((HOST, port), TIMEOUT_S), server_hostname=HOST)
        return True

    def close(self):
        if self.socket:
            self.socket.close()
        self.socket = None


class Http(Connection):
    def ask(self, method, path, body=None):
        self.open(HTTP_PORT)
        connection = http.client.HTTPConnection(HOST, HTTP_PORT)
        connection.sock = self.socket
        connection.request(method, path, body, {"Authorization": f"Bearer {self.token}"})
        response = connection.getresponse()
        text = response.read().decode()
        if response.will_close:
            self.close()
        if response.status >= 300:
            raise FailedError(f"{response.status} {text}")
        return text

    def write(self, key):
        self.ask("PUT", f"/kv/{key}", value_of(key).encode())

    def read(self, key):
        return self.ask("GET", f"/kv/{key}")

    def batch(self, operations):
        """Return the result for each key that got a definite one. It repeats the others."""
        results = {}
        for _ in range(BATCH_TRIES):
            left = [item for item in operations if item["key"] not in results]
            for at in range(0, len(left), BATCH_KEYS):
                part = left[at : at + BATCH_KEYS]
                try:
                    answers = json.loads(self.ask("POST", "/batch?timeout=20s", json.dumps(part).encode()))
                except (FailedError, *NETWORK_ERRORS):
                    self.close()
                    time.sleep(PAUSE_S)
                else:
                    pairs = zip(part, answers, strict=True)
                    results |= {item["key"]: answer for item, answer in pairs if answer["status"] < 500}
        return results


class HttpOnce(Http):
    def ask(self, method, path, body=None):
        with contextlib.closing(self):
            return super().ask(method, path, body)


class Redis(Connection):
    def ask(self, command):
        if self.open(REDIS_PORT):
            self._exchange(f"AUTH {self.token}")
        return self._exchange(command)

    def _exchange(self, command):
        self.socket.sendall(f"{command}\r\n".encode())
        with self.socket.makefile(newline="\r\n") as replies:
            if not (line := replies.readline().strip()):
                raise ConnectionError("closed without a reply")
            if line.startswith(("-", "$-1")):
                raise FailedError(line)
            return replies.readline().strip() if line.startswith("$") else line

    def write(self, key):
        self.ask(f"SET {key} {value_of(key)}")

    def read(self, key):
        return self.ask(f"GET {key}")


class Application:
    def __init__(self):
        self.access = ssl.create_default_context(cadata=os.environ["CA"]), os.environ["TOKEN"]
        self.keys = list(FIRST_KEYS)
        self.numbers = itertools.count()
        self.is_stopped = threading.Event()
        self.clients, self.outcomes = [], []

    def fill(self):
        results = self._batch([{"op": "put", "key": key, "text": value_of(key)} for key in FIRST_KEYS])
        return {"unwritten": [key for key in FIRST_KEYS if results.get(key, {}).get("status", 500) >= 300]}

    def count(self):
        results = self._batch([{"op": "get", "key": key, "as": "text"} for key in self.keys])
        lost = [key for key in self.keys if results.get(key, {}).get("text") != value_of(key)]
        return {"keys": len(self.keys), "lost": lost}

    def _batch(self, operations):
        with contextlib.closing(Http(*self.access)) as client:
            return client.batch(operations)

    def start(self):
        self.is_stopped.clear()
        self.outcomes = []
        self.clients = [
            threading.Thread(target=self._run, args=[kind], daemon=True) for kind in (Http, HttpOnce, Redis)
        ]
        for client in self.clients:
            client.start()

    def stop(self):
        assert all(client.is_alive() for client in self.clients), "a client has crashed"
        self.is_stopped.set()
        for client in self.clients:
            client.join()
        return {"requests": len(self.outcomes), "failures": sorted(filter(None, self.outcomes))}

    def _run(self, kind):
        with contextlib.closing(kind(*self.access)) as client:
            for request in itertools.cycle((self._write, self._read)):
                began, began_s = time.strftime("%T", time.gmtime()), time.monotonic()
                try:
                    request(client, next(self.numbers))
                    self.outcomes.append(None)
                except (FailedError, *NETWORK_ERRORS) as error:
                    client.close()
                    self.outcomes.append(
                        f"{began} {kind.__name__}, after {time.monotonic() - began_s:.1f} s: {error!r}"
                    )
                if self.is_stopped.wait(PAUSE_S):
                    return

    def _write(self, client, number):
        client.write(f"later-{number}")
        self.keys.append(f"later-{number}")

    def _read(self, client, number):
        key = FIRST_KEYS[number % len(FIRST_KEYS)]
        if (value := client.read(key)) != value_of(key):
            raise FailedError(f"{key} is {value}")


if __name__ == "__main__":
    application = Application()
    for name in sys.stdin:
        print(json.dumps(getattr(application, name.strip())()), flush=True)  # noqa: T201
