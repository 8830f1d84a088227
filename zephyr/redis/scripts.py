"""Lua scripts on one key, and the commands that they may call."""

from __future__ import annotations

from typing import Final

from zephyr.protocol.posts import Post
from zephyr.redis import publishing
from zephyr.redis.arguments import integer, wrong_arity
from zephyr.redis.commands import COMMANDS, run_command
from zephyr.redis.declaration import EVAL_RO, Words
from zephyr.redis.draft import WORK_MAX, Draft
from zephyr.redis.interpreter import CPU_MAX_S, Interpreter, allowance_bytes
from zephyr.redis.missing import why_missing
from zephyr.redis.replies import CommandError, Error, LimitError, Publishing, Reply, one_line
from zephyr.redis.script_values import Copier

NAME_BYTES_MAX: Final = 64
"""Limit of a command's name in an error."""
LISTINGS: Final = (b"scan", b"keys")
LISTS_KEYS: Final = Error("ERR the script lists keys, and cannot run in one step")
"""Ends a script without a key at its first listing. It has changed nothing.

`zephyr.api.resp.commands.clearing` runs it."""
WRONG_ARITY: Final = "ERR Wrong number of args calling Redis command from script"
READ_ONLY: Final = "ERR Write commands are not allowed from read-only scripts."
_ONE_KEY: Final = "ERR a script can use only one key, which must be passed in KEYS"


def script_key(words: Words) -> bytes | None:
    """Return the key of an EVAL or EVALSHA, or None if it has none. Raises `CommandError`."""
    if len(words) < 3:
        raise CommandError(wrong_arity(one_line(words[0].lower())))
    count = integer(words[2])
    if count < 0:
        raise CommandError("ERR Number of keys can't be negative")
    if count > len(words) - 3:
        raise CommandError("ERR Number of keys can't be greater than number of args")
    if len(set(words[3 : 3 + count])) > 1:
        raise CommandError(_ONE_KEY)
    return words[3] if count else None


def command_name(words: Words) -> str:
    """Return the name of a script's command for an error."""
    return f"'{one_line(words[0][:NAME_BYTES_MAX].upper())}'"


class Scripts:
    """Runs scripts, each in one step."""

    def __init__(self) -> None:
        self._interpreter = Interpreter()

    def compile(self, text: bytes) -> None:
        """Check a script. Raises `CommandError`."""
        self._interpreter.compile(text)

    def run(self, key: Draft, words: Words) -> Reply:
        """Run `EVAL script numkeys [key] [argument ...]`. Raises `LimitError`."""
        try:
            return self._run(key, words)
        except LimitError:
            raise
        except Exception:
            self._interpreter = Interpreter()
            raise

    def _run(self, key: Draft, words: Words) -> Reply:
        interpreter, allowance = self._interpreter, allowance_bytes(key.value_max)
        try:
            name = script_key(words)
            interpreter.start(words, allowance, key.cluster_version)
        except CommandError as error:
            return Error(str(error))
        copier, may_write = Copier(key, allowance), words[0].lower() != EVAL_RO
        posts: list[Post] = []
        try:
            while (call := interpreter.next_call(copier)) is not None:
                if call[0].lower() in publishing.KINDS:
                    result = publishing.collect(key, words, call, posts) if may_write else Error(READ_ONLY)
                    interpreter.give(result, copier)
                else:
                    interpreter.give(_call(key, name, call, may_write=may_write), copier)
            reply = interpreter.reply
        finally:
            key.work += int(interpreter.finish() / CPU_MAX_S * WORK_MAX / 2)
        key.spend(0)
        return Publishing(posts, reply) if posts else reply


def _call(key: Draft, name: bytes | None, words: Words, *, may_write: bool) -> Reply:
    """Run the command of a `redis.call`."""
    command = COMMANDS.get(words[0].lower())
    if command is None:
        reply = call_without_key(words, key.now_unix_ms)
        return _refuse(name, words) if reply is None else reply
    if not command.accepts(words):
        return Error(WRONG_ARITY)
    if not (may_write or command.is_read):
        return Error(READ_ONLY)
    if words[1] != name or command.has_several_keys(words):
        return on_other_key(words)
    return run_command(key, words)


def on_other_key(words: Words) -> Error:
    """Return the reply to a command on a key that the script has not declared."""
    return Error(f"{_ONE_KEY}; {command_name(words)} uses another")


def _refuse(name: bytes | None, words: Words) -> Error:
    if words[0].lower() not in LISTINGS:
        reason = why_missing(words[0][:NAME_BYTES_MAX])
        return Error(f"ERR Unknown Redis command called from script: {command_name(words)} {reason}".rstrip())
    if name is None:
        raise LimitError(LISTS_KEYS.text)
    return Error(f"ERR only a script that declares no key can call {command_name(words)}")


def call_without_key(words: Words, now_unix_ms: int) -> Reply:
    """Run a command that touches no data. Return None for any other."""
    match [words[0].lower(), *words[1:]]:
        case [b"time"]:
            return [b"%d" % (now_unix_ms // 1000), b"%d" % (now_unix_ms % 1000 * 1000)]
        case [b"ping"]:
            return "PONG"
        case [b"ping" | b"echo", text]:
            return text
    return None
