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
sadd MEMBER              whether it is new          zadd MEMBER SCORE     whether it is new
srem MEMBER              0 or 1                     zincr MEMBER NUMBER   sum
smembers                 a,b                        zrem MEMBER           0 or 1
scard                    count                      zpop                  the lowest, as a=1
rpush ITEM               length                     zrange                b=1,a=2
ltrim COUNT              OK; the last COUNT stay    zrank MEMBER          rank
lrange                   a,b

A step on a value of another type replies WRONGTYPE. An absent value is None.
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
    "sadd": "t", "srem": "t", "smembers": "", "scard": "", "zadd": "tn", "zincr": "tn", "zrem": "t", "zpop": "",
    "zrange": "", "zrank": "t", "rpush": "t", "ltrim": "n", "lrange": "",
}  # fmt: skip
"""Step -> its arguments: `t` is a text, `n` a number, and `?` makes the last one optional."""
_ON_STRINGS = frozenset(["get", "getdel", "release", "swap", "getset", "incr", "append", "getex"])
_TYPES = {
    **dict.fromkeys(["hget", "hgetall", "hset", "hdel", "hincr"], "hash"),
    **dict.fromkeys(["sadd", "srem", "smembers", "scard"], "set"),
    **dict.fromkeys(["zadd", "zincr", "zrem", "zpop", "zrange", "zrank"], "zset"),
    **dict.fromkeys(["rpush", "ltrim", "lrange"], "list"),
}
"""Step -> the type of collection on which it works."""

Expiry: TypeAlias = tuple[float, float]
"""The earliest and the latest second at which a value ends. A client cannot know it exactly."""
NEVER: Expiry = (inf, inf)
Fields: TypeAlias = tuple[tuple[str, str], ...]


class Collection(NamedTuple):
    """A value that is no string."""

    type: str
    items: Fields
    """(name, value), in the order in which a step lists them. In a set and a list, the values are empty."""


class Held(NamedTuple):
    """What a key holds."""

    value: str | Collection
    expiry: Expiry = NEVER
    writer: int = 0
    """The number of the call that changed it last. It stands for the ETag."""

    def text(self) -> str:
        """Describe the value."""
        value = self.value if isinstance(self.value, str) else f"{self.value.type} {{{items_text(self.value.items)}}}"
        return value if self.expiry == NEVER else f"{value} until {self.expiry[0]:.4f}-{self.expiry[1]:.4f}"


def items_text(items: Iterable[tuple[str, str]]) -> str:
    """Return the reply of a step that lists a collection."""
    return ",".join(f"{name}={value}" if value else name for name, value in items)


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
    if name in _TYPES:
        return _on_collection(held, _TYPES[name], step)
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


def _on_collection(held: Held | None, type_name: str, step: Step) -> tuple[Held | None, StepReply]:
    value = Collection(type_name, ()) if held is None else held.value
    if isinstance(value, str) or value.type != type_name:
        return held, WRONG_TYPE
    if type_name == "list":
        items, reply = _on_list(value.items, step)
    else:
        members = dict(value.items)
        reply = _on_members(members, step)
        items = tuple(sorted(members.items(), key=lambda item: (int(item[1]) if type_name == "zset" else 0, item[0])))
    if items == value.items:
        return held, reply
    return Held(Collection(type_name, items), NEVER if held is None else held.expiry) if items else None, reply


def _on_list(items: Fields, step: Step) -> tuple[Fields, StepReply]:
    match step:
        case ("rpush", item):
            return (*items, (item, "")), len(items) + 1
        case ("ltrim", count):
            return items[-int(count) :], OK
        case _:
            return items, items_text(items)


def _on_members(members: dict[str, str], step: Step) -> StepReply:
    """Change the members of a hash, a set or a sorted set, and return the reply."""
    match step:
        case ("hget", name):
            return members.get(name)
        case ("hset" | "sadd" | "zadd", name, *value):
            is_new, members[name] = name not in members, "".join(value)
            return int(is_new)
        case ("hincr" | "zincr", name, number):
            members[name] = str(int(members.get(name, 0)) + int(number))
            return int(members[name])
        case ("hdel" | "srem" | "zrem", name):
            return int(members.pop(name, None) is not None)
        case ("zpop",):
            return items_text([(name, members.pop(name)) for name in list(members)[:1]])
        case ("zrank", name):
            return list(members).index(name) if name in members else None
        case ("scard",):
            return len(members)
        case _:
            return items_text(members.items())
