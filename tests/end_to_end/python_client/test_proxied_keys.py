"""Through a real nginx or HAProxy, with or without a prefix, each key arrives as it was sent, or is refused."""

import random

import pytest

from tests.support.cli.scripted_node import refused, run
from tests.support.clients.both_clients import CLIENTS
from tests.support.processes.real_proxies import PROXIES, STRIPPING, proxy
from tests.support.waiting import WAIT_MAX_S
from zephyr.client import ClientError

PIECES = [*(bytes([byte]) for byte in b"/\\.%?#&+;: a\n\xff"), b"//", b"/../", b"/./", b"%2F", b"%41", "é".encode()]
KEYS = [b"page:https://shop.example/cart", b"../cluster/stop", b"a/..", b".", b"..", b"/", b"plain:key"]
KEYS += [b"".join(random.Random(seed).choices(PIECES, k=1 + seed % 5)) for seed in range(40)]


async def arrives(client, direct, key):
    """Use a key in each way, and look at the node directly. Raises ClientError if a way is refused."""
    await client.set(key, "1")
    assert [*direct.scan()] == [key]
    assert (await client.incr(key), await client.expire(key, 1000), await client.add(key, "x")) == (2, True, None)
    assert (await client.get(key), await client.get_many([key])) == (b"2", {key: b"2"})
    assert (await client.lookup(key)).ttl > 900
    await client.delete(key)
    assert await client.get_or_set(key, lambda: b"filled") == direct.get(key) == b"filled"
    await client.delete_many([key])
    assert direct.get(key) is None
    await client.set_many({key: "3"})
    assert [found async for found in client.scan(key)] == [key]
    await client.delete_many([key])
    assert [*direct.scan()] == []


@pytest.mark.nightly(but=["nginx with the recipe-ThreadedClient", "nginx that strips a prefix-AsyncClient"])
@pytest.mark.parametrize("kind", CLIENTS)
@pytest.mark.parametrize("name", PROXIES)
async def test_an_awkward_key_arrives_as_it_was_sent_or_is_refused(name, kind, cache, lone_node, tmp_path):
    errors = {}
    with proxy(name, lone_node, tmp_path) as url:
        async with kind(url, timeout=WAIT_MAX_S, retries=0) as client:
            for key in KEYS:
                try:
                    await arrives(client, cache, key)
                except ClientError as error:
                    errors[key] = str(error)
                    assert [*cache.scan()] == []
                    for call in client.get, client.delete, client.incr:
                        with pytest.raises(ClientError):
                            await call(key)
    assert all("proxy" in text or "not a ZephyrCache node" in text for text in errors.values())
    if PROXIES[name][2] == STRIPPING:
        assert "a proxy has changed the key" in errors[KEYS[0]]
        assert b"plain:key" not in errors
    else:
        assert all(b".." in key and name.startswith("nginx") for key in errors), "nginx refuses a path above its root"


@pytest.mark.parametrize("command", [["put", "a//b", "value"], ["get", "a//b"], ["explain", "a//b"]], ids=str)
def test_a_command_names_the_proxy_too(command, cache, lone_node, tmp_path, capfdbinary):
    with proxy("nginx that strips a prefix", lone_node, tmp_path) as url:
        assert "a proxy has changed the key" in refused(run(capfdbinary, *command, "--url", url), 1)
