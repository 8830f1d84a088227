"""Decides how a command runs. Pipelines and transactions both ask here, when the command's turn has come.

    command                                 plan
    on keys, or an atomic script on a key   `PerKeyCommand`
    of several steps, or a split script     `CommandTask`
    PUBLISH                                 `Publishing`, with `RECEIVERS` as its reply
    any other                               its reply. That of a script without a key may be `Publishing`

A plan is either pipelined with other commands in the sliding window, or runs alone as a barrier.
"""

from __future__ import annotations

from functools import partial
from typing import Final, NoReturn

from zephyr.api.errors import RefusedError
from zephyr.api.limits import check_value_length, checked_key
from zephyr.api.resp.commands import scripts
from zephyr.api.resp.run.split_scripts import SplitScript, atomic_plan
from zephyr.api.resp.run.work import RECEIVERS, CommandTask, MassDeletion, PerKeyCommand
from zephyr.api.resp.session import RedisSession
from zephyr.api.resp.spec import CommandKind, CommandSpec
from zephyr.api.resp.wire.packed_keys import PackedKeys
from zephyr.redis.arguments import wrong_arity
from zephyr.redis.declaration import EVAL, EVAL_RO
from zephyr.redis.lua.kinds import Atomic
from zephyr.redis.publishing import publication_of
from zephyr.redis.replies import AcrossKeysError, ArityError, CommandError, Publishing

NOT_ACROSS_KEYS: Final = "nothing is atomic across keys in ZephyrCache"
_HMGET: Final = "hmget"


def plan(session: RedisSession, spec: CommandSpec, argv: list[bytes]) -> object:
    """Return the plan of a command whose arity is valid. Raises `CommandError` or `RefusedError`."""
    session.commands.access.require(session.caller, spec.role)  # The role may have changed since MULTI.
    match spec.kind:
        case CommandKind.KEYS:
            argv = argv if spec.handler is None else spec.call(session, argv)
            return PerKeyCommand(spec, argv, argv[1]) if spec.keys[1] > 0 else _on_several(session, spec, argv)
        case CommandKind.SCRIPT:
            return _script(session, spec, spec.call(session, argv))
        case CommandKind.PUBLISH:
            return Publishing([publication_of(argv, session.commands.settings.value_max)], RECEIVERS)
        case CommandKind.TASK:
            return CommandTask(partial(spec.call, session, argv), splits=spec.splits)
        case CommandKind.LOCAL:
            return spec.call(session, argv)


def plan_deletion(spec: CommandSpec, keys: PackedKeys) -> MassDeletion:
    """Like `plan`, for a DEL or UNLINK whose keys are packed. An invalid key stops it before the first."""
    for name in keys.extremes:
        checked_key(name)
    return MassDeletion(spec, keys.parts(), keys.count)


def refuse(_session: RedisSession | None = None, *_arguments: bytes) -> NoReturn:
    """Refuse RENAMENX, and MSETNX of several keys."""
    raise AcrossKeysError(f"ERR this command makes a write to one key depend on another, and {NOT_ACROSS_KEYS}")


def _on_several(session: RedisSession, spec: CommandSpec, argv: list[bytes]) -> PerKeyCommand:
    """Plan a multi-key command. If one key or value is invalid, the command runs on none."""
    step = spec.keys[2]
    if (len(argv) - 1) % step:
        raise ArityError(wrong_arity(spec.name))
    checked_key(min(argv[1::step], key=len))
    checked_key(max(argv[1::step], key=len))
    if step > 1:
        check_value_length(session.commands.settings.value_max, max(map(len, argv[2::step])))
        last_values = dict(zip(argv[1::2], argv[2::2], strict=True))
        argv = [argv[0], *[word for pair in last_values.items() for word in pair]]
    return PerKeyCommand(spec, argv, None)


def _script(session: RedisSession, spec: CommandSpec, argv: list[bytes]) -> object:
    kind = scripts.evident_kind(session, argv)
    return CommandTask(SplitScript(session, spec, argv).classify) if kind is None else atomic_plan(session, spec, kind)


def is_plain(spec: CommandSpec, argv: list[bytes]) -> bool:
    """Return whether a command needs no plan, like most: it is valid, has one key, and can be pipelined.

    A command whose reply can far exceed the stored record cannot, because only a barrier waits for that memory.
    """
    fewest, most = spec.one_key
    if not fewest <= len(argv) <= most:
        return False
    if spec.is_random:
        return len(argv) <= 2 or not argv[2].startswith(b"-")
    return spec.name != _HMGET or len(set(argv[2:])) == len(argv) - 2


def can_pipeline(session: RedisSession, spec: CommandSpec, argv: list[bytes], keys_max: int) -> bool:
    """Return whether a command that is not plain may enter the sliding window.

    True for an atomic script on a key that cannot PUBLISH, for a read of 2 to `keys_max` keys, and for a subcommand
    on a key, such as MEMORY USAGE.
    """
    if spec.subcommands and len(argv) > 1:
        subcommand = spec.subcommands.get(argv[1].lower())
        return subcommand is not None and subcommand.kind is CommandKind.KEYS and subcommand.accepts(len(argv))
    if spec.kind is CommandKind.SCRIPT:
        has_key = len(argv) > 3 and argv[2] != b"0"
        return (
            has_key and not session.api.scripts.may_publish(argv, if_unknown=False) and _is_atomic(session, spec, argv)
        )
    is_read = spec.kind is CommandKind.KEYS and spec.keys[1] < 0 and "readonly" in spec.flags
    return is_read and 1 < len(argv) - 1 <= keys_max


def _is_atomic(session: RedisSession, spec: CommandSpec, argv: list[bytes]) -> bool:
    """Return whether a script is evidently atomic on one key.

    Also true if the script is unknown or the client lacks the role: no Lua runs, and the error takes the script's place
    in the window.
    """
    text = session.api.scripts.text_of(argv)
    if text is None or session.caller.token.role < spec.role:
        return True
    try:
        kind = scripts.evident_kind(session, [EVAL_RO if "readonly" in spec.flags else EVAL, text, *argv[2:]])
    except (CommandError, RefusedError):
        return False
    return type(kind) is Atomic and kind.name is not None
