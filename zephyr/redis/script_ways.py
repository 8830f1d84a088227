"""Which way a script runs. Its first commands tell, so it is begun without effect at the node that was asked.

    way       its first commands                                   it runs
    CLEARS    KEYS or SCAN                                         in `zephyr.api.resp.run.clearing`
    REMOVES   removals, until one on a key other than its own      in `zephyr.api.resp.run.removing`, if that admits it
    WHOLE     any others                                           in one step; not at all if it declares several keys

A script has a key of its own if it declares exactly one. If it stays on that key after some replies, it is `WHOLE`.
"""

from __future__ import annotations

from enum import Enum
from typing import Final

from zephyr.redis.commands import COMMANDS
from zephyr.redis.declaration import EVAL_RO, Words
from zephyr.redis.draft import Draft
from zephyr.redis.interpreter import Interpreter, allowance_bytes
from zephyr.redis.replies import LimitError
from zephyr.redis.script_values import Copier
from zephyr.redis.scripts import LISTINGS, Scripts, call_without_key, declared_keys

REMOVALS: Final = (b"del", b"unlink", b"zrem", b"srem")
_NAMES: Final = frozenset((*REMOVALS, *LISTINGS))
_QUOTED: Final = [b"'%b'" % name for name in sorted(_NAMES)]
_NAME_BYTES_MAX: Final = 6
_ALIKE: Final = bytes.maketrans(b'"[]', b"'''").lower()


class Way(Enum):
    """See the table above."""

    WHOLE = 0
    CLEARS = 1
    REMOVES = 2


def removal_keys(call: Words) -> Words:
    """Return the keys of one of `REMOVALS`."""
    return call[1:] if COMMANDS[call[0].lower()].last_key < 0 else call[1:2]


def may_be_split(words: Words) -> bool:
    """Return whether `way_of` has to look at an EVAL. Most scripts on one key name none of the commands above."""
    if words[2] not in (b"0", b"1"):
        return True
    text = words[1].translate(_ALIKE)
    if any(quoted in text for quoted in _QUOTED):
        return True
    return any(len(word) <= _NAME_BYTES_MAX and word.lower() in _NAMES for word in words[3:])


def way_of(scripts: Scripts, words: Words, now_unix_ms: int, value_max: int) -> Way:
    """Return the way of an EVAL or EVAL_RO. Raises `CommandError` if it is invalid."""
    declared = {*declared_keys(words)}
    scripts.compile(words[1])

    def opening(removed: int) -> Way:
        key = Draft(None, now_unix_ms, value_max)
        return scripts.trying(lambda interpreter: _opening(interpreter, words, declared, key, removed))

    way = opening(0)
    if way is Way.REMOVES and len(declared) == 1:
        way = opening(1)
    return Way.WHOLE if way is Way.REMOVES and words[0] == EVAL_RO else way


def _opening(interpreter: Interpreter, words: Words, declared: set[bytes], key: Draft, removed: int) -> Way:
    """Run a script until its way is known. Each removal on its own key gets the reply `removed`."""
    allowance = allowance_bytes(key.value_max)
    copier, has_removed = Copier(key, allowance), False
    try:
        interpreter.start(words, allowance, key.cluster_version)
        while (call := interpreter.next_call(copier)) is not None:
            name = call[0].lower()
            if name in REMOVALS:
                if len(declared) != 1 or not declared.issuperset(removal_keys(call)):
                    return Way.REMOVES
                has_removed = True
                interpreter.give(removed, copier)
            elif (reply := call_without_key(call, key.now_unix_ms)) is not None:
                interpreter.give(reply, copier)
            else:
                return Way.CLEARS if name in LISTINGS and not has_removed else Way.WHOLE
    except LimitError:
        return Way.WHOLE
    return Way.REMOVES if len(declared) > 1 else Way.WHOLE
