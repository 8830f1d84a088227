"""Lua's `pcall`, and the advice for a function that scripts lack."""

import pytest

from tests.support.resp.one_key import KEY, OneKey
from zephyr.redis.draft import Draft
from zephyr.redis.lua.interpreter import Interpreter
from zephyr.redis.lua.values import Copier
from zephyr.redis.replies import Error, LimitError


def words_for(script):
    return [b"eval", script.encode(), b"1", KEY]


CALLS = """
pcall(function(...) return select('#', ...), ... end, 1, nil, 'a', nil)
pcall(function() end)
pcall(error)
pcall(error, 'text')
pcall(error, {err = 'MINE text'})
pcall(function() error('text') end)
pcall(function() error('text', 2) end)
pcall(function() local sum = 1 + {} end)
pcall(function() local text = string.rep() end)
pcall(function() return absent end)
pcall(cjson.decode, '{')
pcall(cjson.decode, '[1]')
pcall(5)
pcall(pcall, error, 'inner')
pcall(redis.call, 'get', KEYS[1])
pcall(redis.call, 'incr', KEYS[1])
pcall(redis.call)
pcall(redis.pcall, 'incr', KEYS[1])
pcall(redis.sha1hex, 'a')
pcall(function() redis.call('append', KEYS[1], 1) redis.call('incr', KEYS[1]) redis.call('del', KEYS[1]) end)
pcall(function() return pcall(redis.call, 'incr', KEYS[1]), redis.call('append', KEYS[1], 1) end)
pcall(function() pcall(redis.pcall, 'incr', KEYS[1]) redis.call('hlen', KEYS[1]) end)
pcall(redis.call, 'incr', KEYS[1]), redis.call('incr', KEYS[1])
table.sort({1, 2, 3}, function(a, b) return select(2, pcall(function() return a > b end)) end)
"""


@pytest.mark.parametrize("calls", CALLS.strip().splitlines())
def test_pcall_gives_the_results_of_redis(server, calls):
    ours = OneKey()
    script = (
        f"local function all(...) return {{select('#', ...), ...}} end\nlocal results = all({calls})\nreturn results"
    )
    for words in ([b"set", KEY, b"text"], words_for(script), [b"get", KEY]):
        assert ours(*words) == server(*words)


def test_a_call_that_could_not_leave_the_script_protects_no_later_one():
    """The arguments fit the stack of `redis.pcall`, but not that of the `pcall` that passes them on."""
    script = """
        local words = {} for at = 1, 7998 do words[at] = 'x' end
        redis.call('set', KEYS[1], 'a')
        assert(not pcall(function() pcall(function() redis.pcall(unpack(words)) end) end))
        redis.call('incr', KEYS[1])
        return 1
    """
    assert OneKey()(*words_for(script)).text.startswith("ERR value is not an integer")


@pytest.mark.parametrize(
    "script",
    [
        "pcall(function() while true do end end)",
        "pcall(pcall, pcall, function() while true do end end)",
        "pcall(table.sort, {1, 2}, function() pcall(function() while true do end end) end)",
        "for i = 1, 2e4 do pcall(function() for j = 1, 80 do end end) end",
        "local function f() pcall(f) pcall(f) end f()",
        "pcall(string.rep, 'x', 2^30)",
        "pcall(pcall, function() local s = 'x' while true do s = s .. s end end)",
        "pcall(function() while true do redis.call('get', KEYS[1]) end end)",
    ],
)
def test_pcall_catches_no_limit(script):
    key = OneKey()
    assert key(*words_for(f"redis.call('set', KEYS[1], 5) {script} return 1")).text.endswith("nothing was changed")
    assert key(*words_for("redis.call('incr', KEYS[1], 1) return 1")).text.startswith("ERR Wrong number")
    assert key(b"exists", KEY) == 0


@pytest.mark.parametrize("attempt", ["pcall(redis.call, %s)", "pcall(pcall, function() redis.call(%s) end)"])
@pytest.mark.parametrize(
    "call",
    ["'del', 'b'", "'del', KEYS[1], 'b'", "'keys', '*'", "'RENAME', KEYS[1], 'b'", "'sort', KEYS[1]", "'flushdb'"],
)
def test_pcall_hides_no_refusal_of_a_command_that_redis_would_run(attempt, call):
    key = OneKey()
    assert key(b"sadd", KEY, b"b") == 1
    uncaught = key(*words_for(f"return redis.call({call})"))
    reply = key(*words_for(f"{attempt % call} return redis.call('del', KEYS[1])"))
    assert isinstance(reply, Error)
    refusal = uncaught.text.partition(" script: ")[0]
    assert (reply.text.startswith(refusal), reply.reason, key(b"exists", KEY)) == (
        True,
        uncaught.reason,
        1,
    )
    assert key(*words_for(f"pcall(redis.pcall, {call}) return 1")).reason == uncaught.reason
    assert key(*words_for("return tostring((pcall(redis.call, 'mistyped')))")) == b"false"


def test_scripts_that_end_inside_pcall_leave_nothing_in_the_interpreter():
    interpreter, sizes = Interpreter(), []
    script = """
    local function nest(depth)
      string.find('a', ARGV[1])
      if depth > 0 then pcall(nest, depth - 1) end
      string.rep('x', 2^30)
    end
    nest(20)
    """
    for number in range(60):
        interpreter.start([*words_for(script), b"%d+" % number], 1 << 20)
        with pytest.raises(LimitError):
            interpreter.next_call(Copier(Draft(None, 0, 100), 100))
        interpreter.finish()
        # `rep` leaves Lua's buffer for concatenations at a size that depends on when the collector last ran. Each cycle
        # of the collector only halves that buffer.
        sizes.append(interpreter._lua.execute("for _ = 1, 12 do collectgarbage() end return collectgarbage('count')"))
    assert sizes[-1] <= sizes[9] + 2


NAMES_OF_REDIS = """
local names = {}
for name, value in pairs(_G) do
  if name:sub(1, 2) ~= '__' then names[#names + 1] = name end
  for field, inner in pairs(type(value) == 'table' and value ~= _G and value or {}) do
    if type(inner) == 'function' then names[#names + 1] = name .. '.' .. field end
  end
end
table.sort(names)
return names
"""


def test_each_function_of_redis_is_there_or_gets_advice(server):
    key, lacking = OneKey(), []
    for name in map(bytes.decode, server(*words_for(NAMES_OF_REDIS))):
        if key(*words_for(f"return {name} ~= nil")) != 1:
            lacking.append(name)
            text = key(*words_for(f"{name}()")).text
            assert f"has no {name}; " in text or f"has no {name.partition('.')[0]}; " in text
    assert {"cmsgpack.pack", "math.random", "xpcall"} <= {*lacking}


@pytest.mark.parametrize("script", ["strcut.pack()", "math.rnadom()", "local t = {random = 1} t.random()"])
def test_a_typing_mistake_gets_the_error_of_redis(server, script):
    reply = OneKey()(*words_for(script))
    assert isinstance(reply, Error)
    assert reply == server(*words_for(script))
