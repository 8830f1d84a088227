"""A name in the hosts file has the addresses that the C library gives to other programs."""

import asyncio
import json
import socket
import subprocess
import sys
import threading

import pytest

from tests.support.name_server import name_server
from tests.support.waiting import WAIT_MAX_S, until
from zephyr.system import dns, hosts_file
from zephyr.system.dns import Resolver

FILES = {
    "a shared alias": "127.9.0.1 n1 cache\n127.9.0.2 n2 cache\n127.9.0.3 n3 cache\n",
    "a shared address": "127.9.0.1 n1\n127.9.0.2 n2\n127.9.0.2 n1\n127.9.0.1 n1 n3\n",
    "case": "127.9.0.1 N1 Cache\n127.9.0.2 n2 CACHE\n",
    "IPv6": "127.0.0.1 localhost n1\n::1 localhost n2\n0:0:0:0:0:0:0:1 n3\n127.9.0.3 n3\n",
    "comments": "# 127.9.0.9 n1\n127.9.0.1 n1 # n2 \xe4\n127.9.0.2 n2#n3\n",
    "CRLF, tabs and no last line end": "\r\n 127.9.0.1\tcache n1\r\n\t127.9.0.2 cache\t\tn2",
    "malformed lines": "n1\nn2 127.9.0.2\n127.9.0.256 n1 n3\n127.9.0.1 n1\n",
    "dots": "127.9.0.1 n1.\n127.9.0.2 n2.test\n",
    "a long line": f"127.9.0.1 {'other ' * 20_000}n1\n",
}
COMPARE = """
import asyncio, json, pathlib, socket, sys
from zephyr.system import dns

async def system(name):
    return [*dict.fromkeys(row[4][0] for row in socket.getaddrinfo(name, None, type=socket.SOCK_STREAM))]

async def main():
    resolver = dns.Resolver()
    for case, text in json.load(sys.stdin).items():
        pathlib.Path(sys.argv[1]).write_bytes(text.encode("latin-1"))
        for name in ("n1", "n1.", "n2", "N2", "n3", "cache"):
            found = await asyncio.gather(resolver.addresses(name), system(name), return_exceptions=True)
            print(json.dumps([case, name, *[[] if isinstance(item, OSError) else item for item in found]]))
            dns._last_answers.clear()

asyncio.run(main())
"""


@pytest.mark.networks
def test_each_name_of_a_changing_file_resolves_as_in_the_c_library(tmp_path):
    (hosts := tmp_path / "hosts").touch()
    script = 'ip link set lo up && mount --bind "$0" /etc/hosts && exec "$@"'
    command = ["unshare", "--mount", "--net", "sh", "-c", script, hosts, sys.executable, "-c", COMPARE, hosts]
    lines = subprocess.check_output(command, input=json.dumps(FILES), text=True, timeout=WAIT_MAX_S).splitlines()
    rows = [*map(json.loads, lines)]
    assert [row for row in rows if row[2] != row[3]] == []
    assert {case for case, _, ours, _ in rows if ours} == set(FILES)


class System:
    """A hosts file, and a C library that answers as the test says."""

    def __init__(self, path):
        self.path, self.asked, self.error, self.may_answer = path, [], None, threading.Event()
        self.may_answer.set()

    def getaddrinfo(self, host, *_arguments, **_options):
        self.asked.append(host)
        self.may_answer.wait(WAIT_MAX_S)
        if self.error is not None:
            raise self.error
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", ("127.9.0.1", 0))] * 2


@pytest.fixture
def system(tmp_path, monkeypatch):
    made = System(tmp_path / "hosts")
    monkeypatch.setattr(hosts_file, "HOSTS_PATH", made.path)
    monkeypatch.setattr(socket, "getaddrinfo", made.getaddrinfo)
    monkeypatch.setattr(dns, "REFRESH_TIMEOUT_S", WAIT_MAX_S)
    yield made
    made.may_answer.set()


async def test_only_a_listed_name_goes_to_the_c_library_and_any_other_to_dns(system):
    async with name_server() as server:
        server.set("one.test", "127.9.0.2")
        resolver = Resolver(server.make_resolver)
        assert await resolver.addresses("one.test") == ["127.9.0.2"]
        system.path.write_text("127.9.0.1 other ONE.test\r\n")
        assert await resolver.addresses("one.TEST") == ["127.9.0.1"]
        system.path.write_text("127.9.0.1 none.test # one.test\none.test\n")
        assert await resolver.addresses("one.test") == ["127.9.0.2"]
        assert system.asked == ["one.TEST"]


@pytest.mark.parametrize("name", ["localhost", "n1.LocalHost"])
async def test_localhost_needs_no_line(system, name):
    assert (await Resolver().addresses(name), system.asked) == (["127.0.0.1", "::1"], [])


async def test_the_last_answer_stands_in_for_a_failure_but_not_for_a_name_that_is_gone(system):
    system.path.write_text("127.9.0.1 one.test\n")
    async with name_server() as server:
        resolver = Resolver(server.make_resolver)
        for system.error in (None, socket.gaierror(socket.EAI_AGAIN, "later"), OSError(24, "too many files")):
            assert await resolver.addresses("one.test") == ["127.9.0.1"]
        system.error = socket.gaierror(socket.EAI_NONAME, "unknown")
        with pytest.raises(OSError, match="no address of one"):
            await resolver.addresses("one.test")


async def test_lookups_that_hang_keep_a_bounded_number_of_threads_also_after_their_callers_have_gone(system):
    names = [f"n{number}" for number in range(hosts_file.THREADS_MAX + 1)]
    system.path.write_text("127.9.0.1 " + " ".join(names))
    system.may_answer.clear()
    *first, last = [asyncio.create_task(hosts_file.listed_addresses(name)) for name in names]
    await until(lambda: len(system.asked) >= len(first))
    for lookup in first:
        lookup.cancel()
    await asyncio.sleep(3 * hosts_file.THREAD_POLL_S)
    assert names[-1] not in system.asked
    system.may_answer.set()
    assert await last
