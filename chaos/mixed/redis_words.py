"""Steps as Redis commands, and their replies in the terms of the model."""

from __future__ import annotations

from itertools import zip_longest

from zephyr.chaos.checks.calls import Step, StepReply
from zephyr.chaos.checks.key_model import NOT_A_NUMBER, WRONG_TYPE, items_text
from zephyr.redis.replies import Array, Error, as_resp2

RELEASE = "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end return 0"
SWAP = "local v = redis.call('get', KEYS[1]) if v == ARGV[1] then redis.call('set', KEYS[1], ARGV[2]) end return v"
_NAMES = {"ttl": "pttl", "incr": "incrby", "hincr": "hincrby", "expire": "pexpire", "zpop": "zpopmin"}


def command(key: str, step: Step) -> list[bytes]:
    """Return the words of a step's command."""
    name, *arguments = step
    match name:
        case "set" | "setnx" | "setxx":
            value, *ttl = arguments
            words = ["set", key, value, *(["px", *ttl] if ttl else []), *([name[3:]] if name != "set" else [])]
        case "getex":
            words = [name, key, "px", *arguments]
        case "release" | "swap":
            words = ["eval", RELEASE if name == "release" else SWAP, "1", key, *arguments]
        case "zadd" | "zincr":
            words = [name.replace("incr", "incrby"), key, *reversed(arguments)]
        case "zrange":
            words = [name, key, "0", "-1", "withscores"]
        case "lrange":
            words = [name, key, "0", "-1"]
        case "ltrim":
            words = [name, key, f"-{arguments[0]}", "-1"]
        case "flush":
            words = ["flushall"]
        case _:
            words = [_NAMES.get(name, name), key, *arguments]
    return [word.encode() for word in words]


def step_reply(step: Step, reply: object) -> StepReply:
    """Return a command's reply as the model gives it. An unexpected one becomes a text that the model never gives."""
    match reply:
        case Error(text):
            return WRONG_TYPE if WRONG_TYPE in text else NOT_A_NUMBER if "not an integer" in text else text
        case int() if step[0] == "ttl":
            return {-2: "absent", -1: "none"}.get(reply, "some")
        case Array() | float():
            return step_reply(step, as_resp2(reply))
        case bytes() if step[0] == "zincr" and reply.isdigit():
            return int(reply)
        case bytes():
            return reply.decode(errors="replace")
        case dict():
            return step_reply(step, [item for pair in reply.items() for item in pair])
        case list():
            return _listed(step[0], [str(step_reply(step, item)) for item in reply])
        case int() | str() | None:
            return reply
        case _:
            return repr(reply)


def _listed(name: str, texts: list[str]) -> str:
    is_flat = name in ("smembers", "lrange")
    items = [(text, "") for text in texts] if is_flat else list(zip_longest(texts[::2], texts[1::2], fillvalue="?"))
    return items_text(sorted(items) if name in ("smembers", "hgetall") else items)
