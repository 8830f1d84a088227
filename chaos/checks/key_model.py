"""The sequential model of one key: what each step replies, and what it leaves. It shares no code with the product.

step                     reply                      step                  reply
get                      value                      set VALUE [MS]        OK
exists                   0 or 1                     setnx VALUE [MS]      OK or nil
ttl                      absent, none or some       setxx VALUE           OK or nil
hget FIELD               value                      getset VALUE          old value
hgetall                  a=1,b=2                    incr NUMBER           sum, or NAN
watch                    OK                         append TEXT           length
delete, flush            OK                         expire MS             0 or 1
del                      0 or 1                     persist               whether the key had a TTL
getdel                   old value                  keep                  whether the key exists; it removes the TTL
release VALUE            whether it was deleted     getex MS              value
swap OLD NEW             value before               hset FIELD VALUE      whether the field is new
hdel FIELD               0 or 1                     hincr FIELD NUMBER    sum

A step on a value of the other type replies WRONGTYPE. An absent value is None.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from math import inf
from typing import NamedTuple, TypeAlias

from zephyr.chaos.checks.calls import Step, StepReply

OK = "OK"
WRONG_TYPE = "WRONGTYPE"
NOT_A_NUMBER = "NAN"
ARGUMENTS = {
    "get": "", "exists": "", "ttl": "", "hget": "t", "hgetall": "", "watch": "", "delete": "", "flush": "", "del": "",
    "getdel": "", "release": "t", "swap": "tt", "hdel": "t", "set": "tn?", "setnx": "tn?", "setxx": "t", "getset": "t",
    "incr": "n", "append": "t", "expire": "n", "persist": "", "keep": "", "getex": "n", "hset": "tn", "hincr": "tn",
}  # fmt: skip
"""Step -> its arguments: `t` is a text, `n` a number, and `?` makes the last one optional."""
_ON_STRINGS = frozenset(["get", "getdel", "release", "swap", "getset", "incr", "append", "getex"])
_ON_HASHES = frozenset(["hget", "hgetall", "hset", "hdel", "hincr"])

Expiry: TypeAlias = tuple[float, float]
"""The earliest and the latest second at which a value ends. A client cannot know it exactly."""
NEVER: Expiry = (inf, inf)
Fields: TypeAlias = tuple[tuple[str, str], ...]


class Held(NamedTuple):
    """What a key holds."""

    value: str | Fields
    expiry: Expiry = NEVER
    writer: int = 0
    """The number of the call that changed it last. It stands for the ETag."""

    def text(self) -> str:
        """Describe the value."""
        value = self.value if isinstance(self.value, str) else f"{{{fields_text(self.value)}}}"
        return value if self.expiry == NEVER else f"{value} until {self.expiry[0]:.4f}-{self.expiry[1]:.4f}"


def fields_text(fields: Iterable[tuple[str, str]]) -> str:
    """Return the reply of `hgetall`."""
    return ",".join(f"{name}={value}" for name, value in sorted(fields))


def is_step(step: Step) -> bool:
    """Return whether the model knows a step, with these arguments."""
    kinds = ARGUMENTS.get(step[0]) if step else None
    if kinds is None:
        return False
    kinds, optional = kinds.rstrip("?"), kinds.count("?")
    return len(kinds) - optional <= len(step) - 1 <= len(kinds) and all(
        kind == "t" or _is_number(word) for kind, word in zip(kinds, step[1:], strict=False)
    )


def _is_number(text: str) -> bool:
    return text.isascii() and text.isdigit() and len(text) < 19


def run_step(held: Held | None, step: Step, expiry_in: Callable[[int], Expiry]) -> tuple[Held | None, StepReply]:
    """Return what the key holds after a step, and the reply. `expiry_in` turns a TTL in ms into an expiry."""
    name, value = step[0], None if held is None else held.value
    if name in _ON_STRINGS:
        return (held, WRONG_TYPE) if isinstance(value, tuple) else _on_string(held, value, step, expiry_in)
    if name in _ON_HASHES:
        return (held, WRONG_TYPE) if isinstance(value, str) else _on_hash(held, dict(value or ()), step)
    if name in ("set", "setnx", "setxx"):
        if name == ("setxx" if held is None else "setnx"):
            return held, None
        return Held(step[1], expiry_in(int(step[2])) if len(step) > 2 else NEVER), OK
    if name in ("delete", "flush"):
        return None, OK
    if name == "watch":
        return held, OK
    if held is None:
        return None, "absent" if name == "ttl" else 0
    has_ttl = held.expiry != NEVER
    if name == "expire":
        return held._replace(expiry=expiry_in(int(step[1]))), 1
    results: dict[str, tuple[Held | None, StepReply]] = {
        "exists": (held, 1),
        "ttl": (held, "some" if has_ttl else "none"),
        "del": (None, 1),
        "persist": (held._replace(expiry=NEVER), int(has_ttl)),
        "keep": (held._replace(expiry=NEVER), 1),
    }
    return results[name]


def _on_string(
    held: Held | None, value: str | None, step: Step, expiry_in: Callable[[int], Expiry]
) -> tuple[Held | None, StepReply]:
    expiry = NEVER if held is None else held.expiry
    match step:
        case ("getdel",):
            return None, value
        case ("getset", new):
            return Held(new), value
        case ("release", expected):
            return (None, 1) if value == expected else (held, 0)
        case ("swap", expected, new):
            return Held(new) if value == expected else held, value
        case ("getex", ttl_ms) if value is not None:
            return Held(value, expiry_in(int(ttl_ms))), value
        case ("append", suffix):
            longer = (value or "") + suffix
            return Held(longer, expiry), len(longer)
        case ("incr", number):
            if value is not None and not _is_number(value):
                return held, NOT_A_NUMBER
            total = int(value or 0) + int(number)
            return Held(str(total), expiry), total
        case _:
            return held, value


def _on_hash(held: Held | None, fields: dict[str, str], step: Step) -> tuple[Held | None, StepReply]:
    reply: StepReply
    match step:
        case ("hget", name):
            return held, fields.get(name)
        case ("hset", name, value):
            reply, fields[name] = int(name not in fields), value
        case ("hincr", name, number):
            reply = int(fields.get(name, 0)) + int(number)
            fields[name] = str(reply)
        case ("hdel", name):
            if fields.pop(name, None) is None:
                return held, 0
            reply = 1
        case _:
            return held, fields_text(fields.items())
    return Held(tuple(sorted(fields.items())), NEVER if held is None else held.expiry) if fields else None, reply
