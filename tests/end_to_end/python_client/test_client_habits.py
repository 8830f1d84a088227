"""The client behaves as users of other Python libraries expect."""

import copy
import pickle
import ssl
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from socket import create_connection, create_server

import pytest
import trustme

from tests.support.waiting import WAIT_MAX_S
from zephyr.client import AsyncClient, Client
from zephyr.client.credentials import tls_context

SHORTEST = """
import asyncio, sys
from zephyr_client import AsyncClient

async def main():
    cache = AsyncClient(sys.argv[1])
    print(await cache.get("absent"))

asyncio.run(main())
"""
AT_EXIT = """
import sys
from zephyr_client import Client

class Session:
    def __init__(self):
        self.cache = Client(sys.argv[1])

    def __del__(self):
        print(self.cache.get("absent"))

session = Session()
"""
WITH_ATEXIT = """
import asyncio, atexit, sys
from zephyr_client import AsyncClient

cache = AsyncClient(sys.argv[1])
atexit.register(lambda: print(asyncio.run(cache.get("absent"))))
"""


@pytest.mark.parametrize("host", ["127.0.0.1", "localhost"])
@pytest.mark.parametrize("program", [SHORTEST, AT_EXIT, WITH_ATEXIT], ids=["asyncio", "finalizer", "atexit"])
def test_a_short_script_ends_without_a_logged_error(program, host, lone_node):
    command = [sys.executable, "-c", program, lone_node.http.replace("127.0.0.1", host)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=WAIT_MAX_S, check=False)
    assert (done.stdout, done.stderr) == ("None\n", "")


@pytest.mark.parametrize("kind", [Client, AsyncClient])
def test_a_client_refuses_to_be_pickled_and_says_what_to_do(kind):
    client = kind("1")
    for attempt in (lambda: pickle.dumps(client), lambda: pickle.dumps(client.get), lambda: copy.deepcopy(client)):
        with pytest.raises(TypeError, match=f"{kind.__name__} cannot be pickled or copied: make one in each process"):
            attempt()


@pytest.mark.parametrize("trusted", ["root", "issuer", "stranger"])
def test_any_certificate_in_a_ca_file_is_trusted_and_no_other(trusted, tmp_path):
    authorities = {"root": (root := trustme.CA()), "issuer": root.create_child_ca(), "stranger": root.create_child_ca()}
    authorities[trusted].cert_pem.write_to_path(tmp_path / "ca.crt")
    authorities["issuer"].issue_cert("node").configure_cert(server := ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER))
    with create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(1) as thread:
        thread.submit(lambda: server.wrap_socket(listener.accept()[0], server_side=True).close())
        with create_connection(listener.getsockname()) as plain:
            try:
                tls_context(tmp_path / "ca.crt").wrap_socket(plain, server_hostname="node").close()
            except ssl.SSLCertVerificationError:
                assert trusted == "stranger"
            else:
                assert trusted != "stranger"
