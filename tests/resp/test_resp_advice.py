"""Errors that tell a client what to do next."""

from resp_wire import serving

from zephyr.api.resp.failures import error_reply, refusal_of
from zephyr.protocol.model import Failure, Outcome
from zephyr.protocol.versions import needs_version


async def test_a_command_that_only_redis_has_differs_from_a_typing_mistake():
    async with serving() as served:
        redis = await served.connect()
        assert await redis("LPSH l") == "-ERR unknown command 'LPSH', with args beginning with: 'l' "
        lacking = "-ERR unknown command 'SETBIT', with args beginning with: 'l' (ZephyrCache has no bitmaps"
        assert (await redis("SETBIT l")).startswith(lacking)
        for command in ("LPOP l", "BRPOP l 0", "BZPOPMIN z 0", "XADD s * a b"):
            assert "keeps job queues out, because a cache evicts" in await redis(command)


async def test_a_missing_subcommand_says_what_to_use_instead(redis):
    assert await redis("OBJECT FREK k") == "-ERR unknown subcommand 'FREK'. Try OBJECT HELP."
    for command, advice in (("OBJECT FREQ k", "zephyr top"), ("config set a b", "flags"), ("SYNC", "zephyr copy")):
        assert advice in await redis(command)


def test_no_client_is_told_to_repeat_what_waits_for_an_upgrade():
    for detail, code in (("no replica answers", "TRYAGAIN"), (needs_version(2, "DEL"), "ERR")):
        reply = error_reply(refusal_of(Outcome(Failure.UNAVAILABLE, detail)), may_repeat=True)
        assert reply.text.startswith(f"{code} unavailable")
