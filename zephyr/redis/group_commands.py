"""The commands that only a group can run as one step, because they use several of its keys (`zephyr.redis.groups`)."""

from collections.abc import Callable
from math import isnan
from typing import Any, Final

from zephyr.redis.arguments import NO_SUCH_KEY, SAME_KEY, SYNTAX_ERROR, integer, wrong_arity
from zephyr.redis.declaration import Argv
from zephyr.redis.floats import double
from zephyr.redis.groups import GroupDraft
from zephyr.redis.missing import lacks_option
from zephyr.redis.replies import (
    OK,
    WRONG_ARGUMENT_COUNT,
    AcrossKeysError,
    ArityError,
    CommandError,
    Error,
    Reply,
    error_of,
    one_line,
)
from zephyr.redis.types.sorted_sets import replace_scores, scores_of
from zephyr.resources.slices import ITEM_WORK, Work

_AGGREGATES: Final[dict[bytes, Callable[[float, float], float]]] = {
    b"sum": lambda first, second: _or_zero(first + second),
    b"min": min,
    b"max": max,
}


class GroupCommand:
    """A command on keys of one group. It writes, its reply is brief, and its first key is its first argument."""

    def __init__(self, arity: int, run: Callable[..., object]) -> None:
        self.arity = arity
        self.run = run
        """Takes the `GroupDraft`, and all arguments. Returns the `Reply`, or `Work` that makes it."""

    def accepts(self, argv: Argv) -> bool:
        """Return whether the number of arguments fits the arity."""
        return len(argv) == self.arity or len(argv) >= -self.arity > 0


def _exists(group: GroupDraft, name: bytes) -> bool:
    group.focus(name)
    return group.is_taken()


def _copy_value(group: GroupDraft, old: bytes, new: bytes) -> None:
    """Give the value and the expiry of a key that exists to another."""
    group.focus(old)
    entry = group.key_entry()
    assert entry is not None
    group.spend(len(entry.value))
    group.focus(new)
    group.put(entry)


def _rename(group: GroupDraft, old: bytes, new: bytes) -> Reply:
    """RENAME key newkey."""
    group.focus(new)
    if not _exists(group, old):
        raise CommandError(NO_SUCH_KEY)
    if old != new:
        _copy_value(group, old, new)
        group.focus(old)
        group.delete()
    return OK


def _renamenx(group: GroupDraft, old: bytes, new: bytes) -> int:
    """RENAMENX key newkey."""
    if _exists(group, new) and _exists(group, old):
        return 0
    _rename(group, old, new)
    return 1


def _copy(group: GroupDraft, old: bytes, new: bytes, *options: bytes) -> int:
    """COPY key newkey [REPLACE]."""
    for option in options:
        if option.lower() == b"db":
            raise AcrossKeysError("ERR a script cannot copy a key to another database")
        if option.lower() != b"replace":
            raise CommandError(SYNTAX_ERROR)
    if old == new:
        raise CommandError(SAME_KEY)
    if (_exists(group, new) and not options) or not _exists(group, old):
        return 0
    _copy_value(group, old, new)
    return 1


def _msetnx(group: GroupDraft, *pairs: bytes) -> Work[int]:
    """MSETNX key value [key value ...]."""
    if len(pairs) % 2:
        raise ArityError(wrong_arity("msetnx"))
    is_taken = False
    for name in pairs[::2]:
        is_taken = _exists(group, name) or is_taken
        if group.pauses(8 * ITEM_WORK):
            yield
    if is_taken:
        return 0
    for at in range(0, len(pairs), 2):
        group.focus(pairs[at])
        group.replace(pairs[at + 1])
        if group.pauses(8 * ITEM_WORK):
            yield
    return 1


def _zinterstore(group: GroupDraft, target: bytes, count_text: bytes, *argv: bytes) -> Work[int]:
    """ZINTERSTORE destination numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE SUM | MIN | MAX]."""
    count = integer(count_text)
    if count < 1:
        raise CommandError("ERR at least 1 input key is needed for 'zinterstore' command")
    if count > len(argv):
        raise CommandError(SYNTAX_ERROR)
    sources: list[dict[bytes, float]] = []
    for name in argv[:count]:
        group.focus(name)
        sources.append((yield from scores_of(group)))
    weights, aggregate = _store_options(argv[count:], count)
    order = sorted(range(count), key=[len(source) for source in sources].__getitem__)  # As Redis adds them up.
    scores: dict[bytes, float] = {}
    for member, first in sources[order[0]].items():
        score = _or_zero(first * weights[order[0]])
        for at in order[1:]:
            if member not in sources[at]:
                break
            score = aggregate(score, sources[at][member] * weights[at])
        else:
            scores[member] = score
        if group.pauses(count * ITEM_WORK):
            yield
    group.focus(target)
    return (yield from replace_scores(group, scores))


def _store_options(argv: Argv, count: int) -> tuple[list[float], Callable[[float, float], float]]:
    weights, aggregate, at = [1.0] * count, _AGGREGATES[b"sum"], 0
    while at < len(argv):
        option, at = argv[at].lower(), at + 1
        if option == b"weights" and at + count <= len(argv):
            weights = [_weight(text) for text in argv[at : at + count]]
            at += count
        elif option == b"aggregate" and at < len(argv) and argv[at].lower() in _AGGREGATES:
            aggregate = _AGGREGATES[argv[at].lower()]
            at += 1
        elif option == b"aggregate" and at < len(argv) and argv[at].lower() == b"count":
            raise CommandError(lacks_option("aggregates only with SUM, MIN and MAX"))
        else:
            raise CommandError(SYNTAX_ERROR)
    return weights, aggregate


def _weight(text: bytes) -> float:
    try:
        return double(text)
    except CommandError:
        raise CommandError("ERR weight value is not a float") from None


def _or_zero(score: float) -> float:
    """Return 0 for the result of `inf * 0` or `inf - inf`, as Redis does."""
    return 0.0 if isnan(score) else score


GROUP_COMMANDS: Final[dict[bytes, GroupCommand]] = {
    b"rename": GroupCommand(3, _rename),
    b"renamenx": GroupCommand(3, _renamenx),
    b"copy": GroupCommand(-3, _copy),
    b"msetnx": GroupCommand(-3, _msetnx),
    b"zinterstore": GroupCommand(-4, _zinterstore),
}
"""By lower-case name. Only scripts can call ZINTERSTORE."""


def run_in_group(group: GroupDraft, command: GroupCommand, argv: Argv) -> Any:
    """Like `zephyr.redis.commands.run_command`, for one of `GROUP_COMMANDS`."""
    if not command.accepts(argv):
        return Error(wrong_arity(one_line(argv[0].lower())), WRONG_ARGUMENT_COUNT)
    group.note_access(is_read=False)
    try:
        return command.run(group, *argv[1:])
    except CommandError as error:
        return error_of(error)
