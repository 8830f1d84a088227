"""Steps as Redis commands, and their replies in the terms of the model."""

from __future__ import annotations

from zephyr.chaos.checks.calls import Step, StepReply
from zephyr.chaos.checks.key_model import NOT_A_NUMBER, WRONG_TYPE, fields_text
from zephyr.redis.replies import Error

RELEASE = "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end return 0"
SWAP = "local v = redis.call('get', KEYS[1]) if v == ARGV[1] then redis.call('set', KEYS[1], ARGV[2]) end return v"
_NAMES = {"ttl": "pttl", "incr": "incrby", "hincr": "hincrby", "expire": "pexpire"}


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
        case bytes():
            return reply.decode(errors="replace")
        case dict():
            return fields_text((name.decode(), value.decode()) for name, value in reply.items())
        case list() if step[0] == "hgetall":
            return step_reply(step, dict(zip(reply[::2], reply[1::2], strict=False)))
        case int() | str() | None:
            return reply
        case _:
            return repr(reply)
