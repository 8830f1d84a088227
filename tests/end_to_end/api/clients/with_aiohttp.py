"""aiohttp's client against a node: prints "ok", or ends with an exception."""

import asyncio
import sys

import aiohttp
from yarl import URL

NODE = sys.argv[1]
KEY = URL(f"{NODE}/kv/aiohttp%2Fkey", encoded=True)


async def main() -> None:
    async with aiohttp.ClientSession() as session:

        async def ask(method: str, url: URL | str, **options: object) -> tuple[int, str, str]:
            async with session.request(method, url, **options) as answer:
                return answer.status, await answer.text(), answer.headers.get("ETag", "")

        assert (await ask("PUT", KEY, data="value", headers={"Content-Type": "text/plain"}))[0] == 201
        status, text, tag = await ask("GET", KEY)
        assert (status, text) == (200, "value")
        assert (await ask("GET", KEY, headers={"If-None-Match": tag}))[0] == 304
        assert (await ask("PUT", KEY, data="other", headers={"If-Match": tag}))[0] == 204
        assert (await ask("GET", KEY))[1] == "other"
        counter = f"{NODE}/kv/aiohttp-counter"
        answers = await asyncio.gather(*[ask("POST", f"{counter}?incr=1") for _ in range(200)])
        assert {answer[0] for answer in answers} == {200}
        assert (await ask("GET", counter))[1] == "200"
        assert (await ask("DELETE", KEY))[0] == 204
        assert (await ask("GET", KEY))[0] == 404


asyncio.run(main())
sys.stdout.write("ok\n")
