"""String patterns, against those of Lua 5.1's own library."""

import itertools
import random
import re

import pytest
from lupa.lua51 import LuaRuntime

from tests.support.resp.one_key import KEY, OneKey, run_without_key
from zephyr.redis.lua.scripts import Scripts

EVERY_USE = rb"""
local text, pattern, template, number = unpack(ARGV)
local lines = {}
local function note(...)
  local values = {...}
  for at = 1, select('#', ...) do values[at] = type(values[at]) .. ' ' .. tostring(values[at]) end
  lines[#lines + 1] = table.concat(values, ', ')
end
note(pcall(string.find, text, pattern))
note(pcall(string.find, text, pattern, number))
note(pcall(string.match, text, pattern, number))
note(pcall(string.gsub, text, pattern, template))
note(pcall(string.gsub, text, pattern, {a = 'A', b = false, ab = 1.5, [2] = 'two', ['('] = {}}, number))
note(pcall(string.gsub, text, pattern, function(...) note(...) return (('b'):gsub('(.)', '%1%1')) end))
local following = string.gmatch(text, pattern)
for _ = 1, 4 do note(pcall(following)) end
return table.concat(lines, '\n')
"""
PIECES = (
    rb"a a b b . . %a %A %d %s %w %W %p %z %. %% %] * * + + - - ? ? ( ( ) ) () (.) (a*) (.-) ^ $ % [ ] [^ [ab] [^a] "
    rb"[a-c] []] [%a-] [%D_] %b() %baa %b %f[a] %f[%W] %f[%z] %f %1 %1 %2 %0"
).split()
BYTES = [b"a", b"a", b"a", b"b", b"b", b"1", b" ", b"(", b")", b"]", b"-", b"^", b"$", b".", b"%", b"\0", b"\xe9"]
TEMPLATES = [b"", b"x", b"%0", b"<%1>", b"%2%1", b"%%", b"%", b"%x", b"%\0", b"% "]


@pytest.fixture(scope="module")
def alike():
    lua, scripts = LuaRuntime(encoding=None), Scripts()

    def check(*arguments, script=EVERY_USE):
        lua.globals()[b"ARGV"] = lua.table_from(arguments)
        ours = run_without_key([b"eval", script, b"0", *arguments], scripts, 0, 1 << 20)
        assert ours == lua.execute(script), arguments
        return ours

    return check


@pytest.mark.parametrize("count", [300, pytest.param(2000, marks=pytest.mark.nightly)])
def test_random_patterns_give_the_same_results_and_errors(alike, count):
    rng, matched = random.Random(count), 0
    for _ in range(count):
        text = b"".join(rng.choices(BYTES[: rng.choice([5, 99])], k=rng.randint(0, 9)))
        pattern = b"".join(rng.choices([*PIECES, b"\0", b"\xe9"], k=rng.randint(0, 5)))
        lines = alike(text, pattern, rng.choice(TEMPLATES), b"%d" % rng.randint(-4, 11))
        matched += lines.startswith(b"boolean true, number")
    assert matched > count / 5


def test_every_short_set_has_the_same_members(alike):
    script = b"return select(2, pcall(string.gsub, '!$%&,-.]^_`abAB1', ARGV[1], '')) .. ''"
    for length in range(6):
        for inside in itertools.product(b"]^-%a", repeat=length):
            alike(b"[%b]" % bytes(inside), script=script)


def test_each_class_has_the_same_bytes(alike):
    script = b"return (ARGV[1]:gsub(ARGV[2], ''))"
    for letter, form in itertools.product(b"acdlpsuwxzgACDLPSUWXZG", (b"%%%c", b"[^%%%c]")):
        alike(bytes(range(256)), form % letter, script=script)


@pytest.mark.parametrize("count", [31, 32, 33])
def test_a_pattern_has_as_many_captures(alike, count):
    alike(b"a" * 40, b"(a)" * count, b"%9", b"1")


@pytest.mark.parametrize(
    "expressions",
    [
        "string.gsub(1234, 3, 5.5), string.match(1.5, '%d+', '2'), string.gsub('aaa', 'a', 'b', 2.9)",
        "string.gsub('abc', '%w', string.upper), string.gsub('abc', '', '-'), ('a.b'):find('.', 1, true)",
        "string.gsub('a', 'a')",
        "string.gsub('a', 'a', true)",
        "string.gsub('a', 'a', 'b', {})",
        "string.gsub('a', 'a', function() error('mine') end)",
        "string.gsub('a', '[a', '')",
        "string.match('a')",
        "string.gmatch(nil, 'a')",
    ],
)
def test_arguments_are_converted_and_refused_as_by_redis(server, expressions):
    words = b"eval", f"\nlocal results = {{{expressions}}}\nreturn results".encode(), b"1", KEY
    assert OneKey()(*words) == server(*words)


@pytest.mark.parametrize(
    "search",
    [
        "('a'):rep(40):find(('a?'):rep(40) .. ('a'):rep(40) .. 'b')",
        "('a'):rep(1e3):match(('.-'):rep(20) .. 'b')",
        "('a'):rep(2e6):gsub('a*b', '')",
        "('('):rep(2e6):find('%b()')",
        "('a'):rep(2e6):find('(.*)%1b')",
        "('a'):rep(2e6):find(('a'):rep(2e3) .. '%d')",
        "('a'):rep(2e6):find('[' .. ('b'):rep(2e6) .. ']')",
        "('a'):find(('a*'):rep(1e6))",
        "('a'):gsub('a', ('%0'):rep(1e6))",
        "('a'):rep(1e3):gsub('', ('b'):rep(1e6))",
        "('a'):rep(2e6):gmatch('%f[b]')()",
    ],
)
def test_a_pathological_pattern_meets_a_limit_even_inside_pcall(search):
    key, script = OneKey(), f"redis.call('set', KEYS[1], 5) pcall(function() return {search} end)"
    assert re.match("ERR the script exceeded .* nothing was changed", key(b"eval", script.encode(), b"1", KEY).text)
    assert key(b"eval", b"return {redis.call('exists', KEYS[1]), ('a1'):match('%d')}", b"1", KEY) == [0, b"1"]


def test_texts_of_a_usual_size_are_within_the_limits(alike):
    words = b" ".join(b"word%d" % number for number in range(2000))
    alike(words, script=b"local count = 0 for _ in ARGV[1]:gmatch('%S+') do count = count + 1 end return count")
    alike(words, script=b"return (ARGV[1]:gsub('%s+', ','))")
    alike(b"x" * 500_000 + b"id=7", script=b"return ARGV[1]:match('id=(%d+)')")
