"""An application with a near cache, for a process of its own. It is also a WSGI application.

Each read gives a line: the process, when the read began, the value, and the age of its copy, or -1 if there is none.
All processes of a machine share the monotonic clock.
"""

import os
import time

from zephyr.client import Client
from zephyr.system.clock import monotonic_s

cache = Client(near=["flags:"], shuffle=False, timeout=30)
"""Its URL, token and CA come from the environment."""


def read():
    began_s, value = time.monotonic(), cache.get("flags:version")
    copy = cache._operations.near.find_key("flags:version")
    age_s = -1 if copy is None or copy.body != value else monotonic_s() - copy.read_s
    return b"%d %f %d %g\n" % (os.getpid(), began_s, int(value or 0), age_s)


def read_forever():
    while True:
        os.write(1, read())
        time.sleep(0.01)


def preloaded():
    """Return the application once this process has a copy, which its forks inherit."""
    while read().endswith(b" -1\n"):
        time.sleep(0.01)
    return application


def application(_environment, start_response):
    start_response("200 OK", [])
    return [read()]
