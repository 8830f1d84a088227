"""The example of a page cache, in a real nginx before a site with logins."""

import asyncio
import itertools
from pathlib import Path

import aiohttp
import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from tests.support.deploy.example_nginx import running_nginx
from zephyr.local.etcd import free_port

EXAMPLE = Path(__file__).parents[3] / "examples/page-cache.conf"
MODULES = [Path("/usr/lib/nginx/modules", f"{name}_module.so") for name in ("ndk_http", "ngx_http_srcache_filter")]
UNSHARED = {
    "/private": {"Cache-Control": "private"},
    "/no-store": {"Cache-Control": "no-store"},
    "/varies": {"Vary": "Accept-Language"},
    "/login": {"Set-Cookie": "user=new"},
}


@pytest.fixture
async def visit(lone_node, cache, tmp_path):
    """Return a function that gets a page through nginx. Each page says for whom, and as which one, it was rendered."""
    if not MODULES[-1].exists():
        pytest.skip("nginx's srcache module is not installed")
    numbers, port = itertools.count(), free_port()

    async def render(request):
        visitor = request.headers.get("Cookie") or request.headers.get("Authorization") or "anyone"
        return web.Response(text=f"{visitor} {next(numbers)}", headers=UNSHARED.get(request.path))

    async def get(path, **headers):
        async with session.get(f"http://127.0.0.1:{port}{path}", headers=headers) as response:
            return await response.text()

    async with RawTestServer(render) as site, aiohttp.ClientSession(cookie_jar=aiohttp.DummyCookieJar()) as session:
        text = EXAMPLE.read_text().replace("cache:8080", lone_node.http)
        text = text.replace("application:8000", f"127.0.0.1:{site.port}")
        text = text.replace("listen 80;", f"listen 127.0.0.1:{port};")
        modules = "".join(f"load_module {path};" for path in MODULES if path.exists())
        async with running_nginx(f"{modules} events {{}} http {{ access_log off; {text} }}", port, tmp_path):
            yield get


@pytest.mark.parametrize("header", ["Cookie", "Authorization"])
async def test_each_visitor_gets_their_own_page(visit, cache, header):
    assert (await visit("/account", **{header: "ann"})).startswith("ann ")
    public = await visit("/account")
    while not list(cache.scan("page/http/127.0.0.1/account")):  # noqa: ASYNC110  # nginx stores it after the response
        await asyncio.sleep(0.01)
    assert (await visit("/account", **{header: "bob"})).startswith("bob ")
    assert (await visit("/account"), public.split()[0]) == (public, "anyone")


async def test_a_page_that_is_private_or_varies_is_not_stored(visit, cache):
    for path in UNSHARED:
        assert await visit(path) != await visit(path), path
    assert not [key for key in cache.scan("page/") if not key.endswith(b"/readyz")]
