"""`/cluster/tokens`: who uses which token, and what the list does not know."""

import asyncio
import contextlib
import json

import pytest
from msgspec.structs import replace

from tests.support.api.http_server import until
from tests.support.api.member_rows import a_row
from tests.support.resp.wire import connected, serving
from tests.support.waiting import NEVER_S
from zephyr.api.admin import gather
from zephyr.api.admin.token_use import token_list
from zephyr.config import Settings, parse_address
from zephyr.protocol.operations.cluster import ReadPage
from zephyr.protocol.operations.refusals import bad_request
from zephyr.protocol.tokens import TOKENS_MAX, parse_tokens

OPERATOR, OLD, NEW = "the-operators-own-secret", "the-old-secret-of-shop", "the-new-secret-of-shop"
FILE = f"operator monitor {OPERATOR}\n# The shop\nshop write {OLD}\nshop write {NEW}\n"


class Cluster:
    """n1 asks n2, which runs in this process too. A test can replace `n2_page`."""

    def __init__(self, first, second, stack):
        self.first, self.second, self._stack = first, second, stack
        for served in (first, second):
            self.load(served, FILE)
        second.http.pages.settings = Settings(id="n2")
        self.n2_page = lambda path: second.http.pages.links.serve(ReadPage(path), b"", None)
        first.http.pages.links.read = self._read
        self.set_peers("n2")

    async def _read(self, _member, path, _timeout_s):
        return self.n2_page(path)

    def load(self, served, text):
        served.api.commands.access.load(parse_tokens(text.encode()))

    def set_peers(self, *ids):
        rows = [a_row(name, "") for name in ids]
        node = self.first.node
        node._rings.view = replace(node.view, members=(a_row("n1", ""), *rows))

    async def http(self, served):
        return await self._stack.enter_async_context(connected(parse_address(served.http.bound_address)[1]))

    async def text(self):
        client = await self.http(self.first)
        client.writer.write(request(OPERATOR, "/cluster/tokens", "Connection: close\r\n"))
        head, _, body = (await client.ended()).partition(b"\r\n\r\n")
        assert head.startswith(b"HTTP/1.1 200")
        return body.decode()

    async def document(self):
        return json.loads(await self.text())

    async def shop(self):
        return [row for row in (await self.document())["tokens"] if row["name"] == "shop"]


def request(secret, path="/livez", headers=""):
    return f"GET {path} HTTP/1.1\r\nHost: h\r\nAuthorization: Bearer {secret}\r\n{headers}\r\n".encode()


async def use(protocol, client, secret):
    if protocol == "redis":
        await client(["AUTH", secret])
    else:
        client.writer.write(request(secret))
        await asyncio.wait_for(client.reader.readuntil(b"\r\n\r\nok\n"), NEVER_S)


@pytest.fixture
async def cluster(monkeypatch):
    monkeypatch.setattr(gather, "ANSWER_MAX_S", NEVER_S)
    async with serving(tokens="file") as first, serving(tokens="file") as second, contextlib.AsyncExitStack() as stack:
        yield Cluster(first, second, stack)


@pytest.mark.smoke
@pytest.mark.parametrize("protocol", ["http", "redis"])
@pytest.mark.parametrize("ending", ["close", "another token", "no token"])
async def test_a_token_is_in_use_while_a_connection_holds_it_and_is_remembered_afterwards(cluster, protocol, ending):
    assert [row["last_use"] for row in await cluster.shop()] == [None, None]
    client = await (cluster.second.connect() if protocol == "redis" else cluster.http(cluster.second))
    place = {"node": "n2", "protocol": protocol, "client": "{}:{}".format(*client.writer.get_extra_info("sockname"))}
    await use(protocol, client, OLD)
    old, new = await cluster.shop()
    assert (old["lines"], old["connections"], old["last_use"]) == ({"n1": 3, "n2": 3}, 1, {"age_s": 0, **place})
    assert (new["lines"], new["connections"], new["last_use"]) == ({"n1": 4, "n2": 4}, 0, None)

    if ending == "close":
        client.writer.close()
        await until(lambda: not (cluster.second.api.listener.open or cluster.second.api.listener.closing), "it is gone")
    elif ending == "another token":
        await use(protocol, client, NEW)
    elif protocol == "redis":
        await client("RESET")
    else:
        client.writer.write(b"GET /healthz HTTP/1.1\r\nHost: h\r\n\r\n")
        await client.reader.readuntil(b"\r\n\r\nok\n")
    cluster.load(cluster.second, FILE)
    old, new = await cluster.shop()
    assert (old["connections"], new["connections"]) == (0, ending == "another token")
    assert old["last_use"].items() >= place.items()


async def test_tokens_of_one_name_are_not_mixed_up_when_the_files_differ(cluster):
    cluster.load(cluster.second, f"operator monitor {OPERATOR}\n\nshop write {NEW}\n")
    await use("redis", await cluster.second.connect(), NEW)
    found = {str(row["lines"]): row["connections"] for row in await cluster.shop()}
    assert found == {"{'n1': 3}": 0, "{'n1': 4, 'n2': 3}": 1}


async def test_nothing_in_the_list_depends_on_a_secret(cluster):
    def without_times(document):
        return [{**row, "known_s": 0, "last_use": None, "connections": 0} for row in document["tokens"]]

    before = await cluster.document()
    for served in (cluster.first, cluster.second):
        cluster.load(served, FILE.replace("secret-of-shop", "and-longer-password"))
    assert without_times(await cluster.document()) == without_times(before)
    assert not any(token.fingerprint in json.dumps(before) for token in cluster.first.api.commands.access.tokens())


async def test_the_last_token_of_a_full_file_and_the_last_of_many_members_count(cluster):
    lines = [f"app{number} read the-secret-number-{number}\n" for number in range(TOKENS_MAX - 3)]
    cluster.load(cluster.second, "".join([*lines, FILE]))
    await use("redis", await cluster.second.connect(), NEW)
    assert [row["connections"] for row in await cluster.shop()] == [0, 1]
    cluster.load(cluster.second, FILE)
    cluster.set_peers(*(f"n{number}" for number in range(2, 2 * gather.PEERS_MAX)))
    assert len((await cluster.document())["answered"]) == 2 * gather.PEERS_MAX - 1


async def test_a_member_whose_clients_are_not_known_is_named_with_the_reason(cluster):
    async def reason():
        [node] = (await cluster.document())["unknown"]
        assert node["id"] == "n2"
        return node["reason"]

    def time_out(_path):
        raise TimeoutError

    assert (await cluster.document())["unknown"] == []
    serve = cluster.n2_page
    cluster.second.api.commands.access.is_locked = False
    assert "no --tokens" in await reason()
    for cluster.n2_page, words in (
        (time_out, "no response"), (lambda _path: serve("/unknown"), "no such page"),
        (lambda _path: serve("/info"), "cannot be parsed"), (lambda _path: bad_request("it is busy"), "it is busy"),
    ):  # fmt: skip
        assert words in await reason()


@pytest.mark.parametrize(
    ("gossip", "exited", "place"), [("left", [], "gone"), ("dead", ["n3"], "gone"), ("dead", [], "unknown")]
)
def test_the_list_vouches_only_for_the_time_since_a_restart_or_a_departure(gossip, exited, place):
    def answer(node_id, known_s):
        row = {"name": "a", "role": "read", "lines": {node_id: 1}, "connections": 0, "last_use": None}
        return {"is_locked": True, "tokens": [{"fingerprint": "f", "row": {**row, "known_s": known_s}}]}

    answers, former = {"n1": answer("n1", 900), "n2": answer("n2", 600)}, a_row("n3", "", gossip=gossip)
    assert token_list(answers, [], [], 1000, 5000)["tokens"][0]["known_s"] == 600
    assert token_list(answers, [], [], 1000, 500)["tokens"][0]["known_s"] == 500, "earlier departures are forgotten"
    document = token_list(answers, [replace(former, gossip_since_s=960.0)], exited, 1000, 5000)
    assert (document["tokens"][0]["known_s"], [node["id"] for node in document[place]]) == (40, ["n3"])
