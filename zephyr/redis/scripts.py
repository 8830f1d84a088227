"""Lua scripts on one key.

A script runs as a coroutine, and `redis.call` yields to Python. No Python object ever enters Lua, and the memory limit
applies only while Lua code runs, so an allocation cannot fail in the middle of Python code. `scripts.lua` lists the
globals. The limits protect a node from mistakes. They are no sandbox against an attacker (docs/security.md).
"""

from __future__ import annotations

from hashlib import sha1
from importlib.resources import files
from typing import Any, Final

from zephyr.installation import HAS_LUA
from zephyr.redis.arguments import INTEGER_MAX, INTEGER_MIN, integer, wrong_arity
from zephyr.redis.commands import COMMANDS, run_command
from zephyr.redis.declaration import Words
from zephyr.redis.draft import ITEM_WORK, WORK_MAX, Draft
from zephyr.redis.replies import DEPTH_MAX, CommandError, Error, LimitError, Reply, as_resp2, one_line, reply_bytes

if HAS_LUA:  # Otherwise `Settings.runs_scripts` is false, and nothing creates `Scripts`.
    from lupa.lua51 import LuaError, LuaMemoryError, LuaRuntime, lua_type

SCRIPT_BYTES_MAX: Final = 64 << 10
COMPILED_BYTES_MAX: Final = 256 << 10
"""Limit of the text of the scripts that stay compiled."""
COMPILED_OVERHEAD_BYTES: Final = 256
MEMORY_BYTES_MAX: Final = 8 << 20
"""What a script may allocate, in addition to `VALUES_MAX` values of the largest size."""
VALUES_MAX: Final = 4
GARBAGE_KIB_MAX: Final = 4 << 10
"""If Lua holds more than this after a script, it collects its garbage."""
INSTRUCTIONS_MAX: Final = 1_000_000
CPU_MAX_S: Final = 0.1
"""Stops scripts with few but slow instructions, such as concatenations of long strings."""
CHECK_EVERY_INSTRUCTIONS: Final = 100
_ONE_KEY: Final = "ERR a script can use only one key, which must be passed in KEYS"
_TOO_SLOW: Final = (
    f"ERR the script exceeded {INSTRUCTIONS_MAX} instructions or {CPU_MAX_S} s of CPU time; nothing was changed"
)
_TOO_LARGE: Final = "ERR the script exceeded its memory limit; nothing was changed"
_TOO_MANY: Final = "ERR the script passed too many values at once; nothing was changed"
_HOST: Final = files(__package__).joinpath("scripts.lua").read_bytes()


def script_sha(text: bytes) -> bytes:
    """Return the name of a script in EVALSHA."""
    return sha1(text, usedforsecurity=False).hexdigest().encode()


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


class Scripts:
    """A Lua 5.1 interpreter. Scripts can leave no state in it."""

    def __init__(self) -> None:
        self._start_interpreter()

    def _start_interpreter(self) -> None:
        self._lua: Any = LuaRuntime(encoding=None, register_eval=False, register_builtins=False, max_memory=0)
        host = self._lua.execute(_HOST, INSTRUCTIONS_MAX, CPU_MAX_S, CHECK_EVERY_INSTRUCTIONS)
        self._host = {name.decode(): function for name, function in host.items()}
        self._compiled: dict[bytes, object] = {}
        self._compiled_bytes = 0

    def compile(self, text: bytes) -> object:
        """Return a script as a Lua function. Raises `CommandError` if it is invalid."""
        if text not in self._compiled:
            if len(text) > SCRIPT_BYTES_MAX:
                raise CommandError(f"ERR the script is longer than {SCRIPT_BYTES_MAX} bytes")
            script = self._host["compile"](text)
            if type(script) is bytes:
                raise CommandError(f"ERR Error compiling script (new function): {one_line(script)}")
            if self._compiled_bytes + len(text) > COMPILED_BYTES_MAX:
                self._compiled, self._compiled_bytes = {}, 0
            self._compiled[text] = script
            self._compiled_bytes += len(text) + COMPILED_OVERHEAD_BYTES
        return self._compiled[text]

    def run(self, key: Draft, words: Words) -> Reply:
        """Run `EVAL script numkeys [key] [argument ...]`. Raises `LimitError`."""
        try:
            return self._run(key, words)
        except LimitError:
            raise
        except Exception:
            self._start_interpreter()  # Its state is unknown.
            raise

    def _run(self, key: Draft, words: Words) -> Reply:
        try:
            name, script = script_key(words), self.compile(words[1])
        except CommandError as error:
            return Error(str(error))
        table, keys_end = self._lua.table_from, 3 + int(words[2])
        self._host["start"](script, table(words[3:keys_end]), table(words[keys_end:]))
        try:
            reply = self._serve(key, name, words[1])
        finally:
            key.work += int(self._host["finish"](GARBAGE_KIB_MAX) / CPU_MAX_S * WORK_MAX / 2)
        key.spend(0)
        return reply

    def _serve(self, key: Draft, name: bytes | None, text: bytes) -> Reply:
        """Run the commands that the started script calls, until it ends."""
        allowance = MEMORY_BYTES_MAX + VALUES_MAX * key.value_max
        memory_max = self._lua.get_memory_used() + allowance
        while True:
            state, value, *rest = self._resume(memory_max)
            reader = _Reader(key, allowance)
            if state == b"returned":
                return reader.reply(value)
            if state == b"exhausted":
                raise LimitError(_TOO_SLOW if value else _TOO_LARGE)
            if state == b"failed":
                return Error(f"{_problem(value)} script: {script_sha(text).decode()}, on @user_script:{rest[0]}.")
            try:
                reply = _call(key, name, [reader.word(value[index]) for index in range(2, rest[0] + 1)])
            except CommandError as error:
                reply = Error(str(error))
            reader.count(reply_bytes(reply))
            self._host["give"](self._to_lua(reply))

    def _resume(self, memory_max: int) -> Any:
        if self._lua.get_memory_used() + SCRIPT_BYTES_MAX > memory_max:  # Entering Lua must not be what fails.
            raise LimitError(_TOO_LARGE)
        self._lua.set_max_memory(memory_max)
        try:
            self._host["resume"]()
        except LuaMemoryError:
            raise LimitError(_TOO_LARGE) from None
        except LuaError:  # `coroutine.resume` raises in the host if the values that it passes do not fit the stack.
            raise LimitError(_TOO_MANY) from None
        finally:
            self._lua.set_max_memory(0)
        return self._host["take"]()

    def _to_lua(self, reply: Reply) -> object:
        table = self._lua.table_from
        if isinstance(reply, str):
            return table({b"ok": reply.encode()})
        if isinstance(reply, Error):
            return table({b"err": reply.text.encode()})
        if isinstance(reply, list):
            return table([self._to_lua(item) for item in reply])
        if isinstance(reply, dict):
            return table([item for pair in reply.items() for item in pair])
        return False if reply is None else reply


class _Reader:
    """Copies values out of Lua, within a limit: a small table can refer to one long string many times."""

    def __init__(self, key: Draft, bytes_max: int) -> None:
        self._key = key
        self._bytes_left = bytes_max

    def count(self, size_bytes: int) -> None:
        self._key.spend(size_bytes + 16 * ITEM_WORK)
        self._bytes_left -= size_bytes
        if self._bytes_left < 0:
            raise LimitError(_TOO_LARGE)

    def word(self, value: Any) -> bytes:
        if type(value) in (int, float):
            value = b"%.17g" % value
        if type(value) is not bytes:
            raise CommandError("ERR Lua redis lib command arguments must be strings or integers")
        self.count(len(value))
        return value

    def reply(self, value: Any, depth: int = DEPTH_MAX) -> Reply:
        if type(value) is bytes:
            return self.word(value)
        self.count(0)
        if type(value) in (int, float):
            return int(value) if INTEGER_MIN <= value <= INTEGER_MAX else INTEGER_MIN
        if lua_type(value) != "table":
            return 1 if value is True else None
        if type(text := value[b"err"]) is bytes:
            return Error(one_line(self.word(text)))
        if type(text := value[b"ok"]) is bytes:
            return one_line(self.word(text))
        if not depth:
            raise LimitError(f"ERR the script's reply nests more than {DEPTH_MAX} tables; nothing was changed")
        items: list[Reply] = []
        while (item := value[len(items) + 1]) is not None:
            items.append(self.reply(item, depth - 1))
        return items


def _problem(raised: Any) -> str:
    """Return the text for the argument of Lua's `error`."""
    if lua_type(raised) == "table" and type(raised[b"err"]) is bytes:
        return one_line(raised[b"err"])
    return f"ERR {one_line(raised)}" if type(raised) is bytes else "ERR unknown error"


def _call(key: Draft, name: bytes | None, words: Words) -> Reply:
    """Run the command of a `redis.call`."""
    if not words:
        return Error("ERR Please specify at least one argument for this redis lib call")
    command = COMMANDS.get(words[0].lower())
    if command is None:
        return _call_without_key([words[0].lower(), *words[1:]], key.now_unix_ms)
    if not command.accepts(words):
        return Error("ERR Wrong number of args calling Redis command from script")
    if words[1] != name or command.has_several_keys(words):
        return Error(_ONE_KEY)
    return as_resp2(run_command(key, words))


def _call_without_key(words: Words, now_unix_ms: int) -> Reply:
    match words:
        case [b"time"]:
            return [b"%d" % (now_unix_ms // 1000), b"%d" % (now_unix_ms % 1000 * 1000)]
        case [b"ping"]:
            return "PONG"
        case [b"ping" | b"echo", text]:
            return text
    return Error("ERR Unknown Redis command called from script")
