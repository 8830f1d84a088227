"""What scripts can call besides commands: the results of a real redis-server, within the limits of a script."""

import json
import random

import pytest

from tests.support.resp.one_key import KEY, OneKey, run_without_key
from zephyr.redis.blocks import refusal_reason
from zephyr.redis.lua.scripts import Scripts
from zephyr.redis.replies import Error


@pytest.fixture(scope="module")
def ours():
    return OneKey()


@pytest.fixture
def alike(server, ours):
    def check(script, *arguments):
        words = b"eval", script.encode(), b"1", KEY, *arguments
        assert ours(*words) == server(*words), (script, arguments)

    return check


EXPRESSIONS = r"""
table.insert(t, ARGV[1], 9)
table.insert(t, 2.9, 9)
table.insert(t, 6, 9), t[6]
table.insert(t, 0, 9), t[0]
table.insert(t, -1, 9), t[0], t[-1]
table.insert(t, nil)
table.insert(t, 1, 8, 9)
table.insert(t)
table.insert(t, 'x', 9)
table.insert(t, nil, 9)
table.insert('x', 9)
table.insert()
table.remove(t, ARGV[1])
table.remove(t, 1.9)
table.remove(t, nil)
table.remove(t, 4)
table.remove(t, 0)
table.remove(t, 0/0)
table.remove(t, false)
table.remove({})
table.remove('abc')
table.sort(t, function(a, b) return a > b end)
table.sort(t, nil)
table.sort(t, 5)
table.sort('abc')
unpack(t, ARGV[1])
unpack(t, '-1', 1.9)
unpack(t, 2^30, 1)
unpack(t, nil, 2)
unpack(t, {})
unpack('abc')
unpack({}, 1, 1e5)
select('#', unpack({string.byte(('x'):rep(7990), 1, -1)}))
string.rep('ab', ARGV[1]), string.rep(12, 2.9), string.rep('a', -1)
string.rep('')
string.rep({}, 1)
string.find(12345, 34), string.find('abc', 'c', ARGV[1]), ('a\0.'):find('\0.')
string.find('abc')
string.find('abc', 'b', 'x')
redis.sha1hex(''), redis.sha1hex('\0\255'), redis.sha1hex(0.1), redis.sha1hex({}), redis.sha1hex(nil)
redis.sha1hex()
redis.sha1hex('a', 'b')
redis.status_reply(5), redis.status_reply(), redis.status_reply('a', 'b'), redis.status_reply('')
redis.error_reply(5), redis.error_reply(), redis.error_reply('a', 'b'), redis.error_reply('-A b')
redis.log(redis.LOG_DEBUG, 'a', 5), redis.log('0', {})
redis.log(0)
redis.log('x', 'a')
redis.log(4, 'a')
error(5)
error(5, 0)
bit.band(), 1
bit.band(1, 'x')
bit.lshift(1)
bit.tohex(255, nil)
bit.tobit(0/0), bit.tobit(1/0), bit.tobit('0x10')
cjson.null, type(cjson.null), tostring(cjson.null), cjson.decode('null') == cjson.null, cjson.decode(5)
cjson.encode(nil), cjson.encode({}), cjson.encode({1, nil, cjson.null}), cjson.encode({[10] = 1})
cjson.encode({1, a = 2}), cjson.encode({[0] = 1}), cjson.encode({[1.5] = true}), cjson.encode({[1e20] = 1, a = 1})
cjson.encode({[11] = 1})
cjson.encode({[true] = 1})
cjson.encode({type})
cjson.encode(0/0)
cjson.encode({-1/0})
cjson.encode()
cjson.encode(1, 2)
cjson.encode((function() t[1] = t return t end)())
cjson.encode(('\0\127\255/"x'):rep(9000))
#cjson.encode(cjson.decode(('['):rep(1000) .. '1' .. (']'):rep(1000)))
cjson.decode(('['):rep(1001))
cjson.decode(('{"a": '):rep(1001))
cjson.decode({})
cjson.decode()
"""


@pytest.mark.parametrize("expressions", EXPRESSIONS.strip().splitlines())
def test_a_function_gives_the_same_results_and_errors(alike, expressions):
    alike(f"local t = {{1, 2, 3}}\nlocal results = {{{expressions}}}\nreturn {{results, t}}", b"2")


@pytest.mark.parametrize("count", [7997, 7998, 7999, 8000])
def test_unpack_takes_as_many_items(alike, count):
    alike("return #{unpack(ARGV)}", *[b"x"] * count)


def test_an_error_in_the_last_call_names_the_last_line(alike):
    alike("local text = '{'\n\nreturn cjson.decode(text)")


def test_random_bit_operations_give_the_same_results(alike):
    rng = random.Random(1)
    names = ["tobit", "bnot", "bswap", "tohex", "band", "bor", "bxor", "lshift", "rshift", "arshift", "rol", "ror"]
    for _ in range(50):
        numbers = [rng.randint(-(2**bits), 2**bits) / rng.choice([1, 1, 2]) for bits in (3, 6, 31, 32, 40, 53, 60, 90)]
        calls = [f"bit.{name}({str(rng.choices(numbers, k=rng.randint(2, 3)))[1:-1]})" for name in names * 5]
        alike(f"return {{{', '.join(calls)}}}")


def test_random_searches_find_the_same_text(alike):
    rng = random.Random(1)
    for _ in range(500):
        text, needle = (
            b"".join(rng.choices([b"a" * 20, b"a", b"b", b"\0"], k=rng.randint(0, most))) for most in (12, 4)
        )
        start = b"%d" % rng.choice([1, 0, rng.randint(-90, 90)])
        plain = "string.find(ARGV[1] .. '.', ARGV[2] .. '.', ARGV[3], true)"
        alike(f"return {{{{ARGV[1]:find(ARGV[2], ARGV[3])}}, {{{plain}}}}}", text, needle, start)


def random_json(rng, depth=3):
    size = range(rng.randint(0, 4))
    text = "".join(rng.choices('ab"\\/\n\b\0\x1f\x7fé€😀', k=len(size)))
    if depth and rng.random() < 0.6:
        items = [random_json(rng, depth - 1) for _ in size]
        return rng.choice([items, {text[:at]: item for at, item in enumerate(items)}])
    return rng.choice(
        [text, text, None, True, False, rng.randint(-9, 10**15), rng.random() * 10 ** rng.randint(-30, 30)]
    )


DAMAGE = b'{ } [ ] : , " \\ \\u \\ud83d \\udc00 \0 \t \f - + . e E5 0 0x 0x1.8p1 inf -Infinity NaN nul true \xff'.split(
    b" "
)


@pytest.mark.parametrize("count", [1000, pytest.param(20_000, marks=pytest.mark.nightly)])
def test_random_json_is_read_and_written_alike_also_if_damaged(alike, count):
    rng = random.Random(count)
    for _ in range(count):
        text = json.dumps(random_json(rng), ensure_ascii=rng.random() < 0.5).encode()
        for _ in range(rng.choice([0, 1, 1, 2])):
            at = rng.randint(0, len(text))
            text = text[:at] + rng.choice([b"", *DAMAGE]) + text[at + rng.choice([0, 1, 2, 99]) :]
        alike("local value = cjson.decode(ARGV[1])\nreturn {cjson.encode(value)}", text)


@pytest.mark.parametrize(
    "script",
    [
        "local s = ('a'):rep(2e6) s:find(('a'):rep(1e6) .. 'b', 1, true)",
        "local s = ('a'):rep(2e6) while true do s:find(('a'):rep(31) .. 'b') end",
        "local s = ('a'):rep(2e6) while true do ('a'):find(s) end",
        "local s = ('a'):rep(2e6) while true do redis.sha1hex(s) end",
        "while true do redis.sha1hex('') end",
        "cjson.encode(('\\0'):rep(3e6))",
        "local t = {} for i = 1, 60 do t = {t, t} end cjson.encode(t)",
        "local s, t = ('x'):rep(1e6), {} for i = 1, 1e4 do t[i] = s end cjson.encode(t)",
        "cjson.decode('[' .. ('[],'):rep(5e5) .. '1]')",
        "cjson.decode('\"' .. ('\\\\n'):rep(1e6) .. '\"')",
        "local s = ('1'):rep(1e6) while true do cjson.decode(s) end",
        "local s = (' '):rep(1e6) .. 1 while true do cjson.decode(s) end",
        "local t = {} for i = 1, 7000 do t[i] = -1 end bit.band(unpack(t))",
    ],
)
def test_a_library_call_cannot_escape_the_limits(script):
    key = OneKey()
    reply = key(b"eval", f"redis.call('set', KEYS[1], 5) {script}".encode(), b"1", KEY)
    assert reply.text.startswith(("ERR the script exceeded", "ERR too much work"))
    assert key(b"eval", b"return cjson.encode({redis.call('exists', KEYS[1])})", b"1", KEY) == b"[0]"


def test_a_document_of_a_thousand_fields_or_a_long_text_is_within_the_limits(ours):
    for document in ({f"field {number}": number / 4 for number in range(1000)}, {"page": "x" * 200_000}):
        script = b"return cjson.encode(cjson.decode(ARGV[1]))"
        assert json.loads(ours(b"eval", script, b"1", KEY, json.dumps(document).encode())) == document


def test_an_error_names_the_command_that_was_refused(ours):
    for words, error in [
        (b"xadd key * a b", "Unknown Redis command called from script: 'XADD' (ZephyrCache keeps job"),
        (b"nothing", "Unknown Redis command called from script: 'NOTHING' script: "),
        (b"get other", "only one key, which must be passed in KEYS; 'GET' uses another"),
    ]:
        assert error in ours(b"eval", b"return redis.call(unpack(ARGV))", b"1", KEY, *words.split()).text


@pytest.mark.parametrize("call", [b"call", b"pcall"])
@pytest.mark.parametrize("words", [b"get key", b"del key", b"getex key", b"set key", b"echo a"])
def test_a_read_only_script_reads_but_does_not_write(server, ours, call, words):
    for command in (
        [b"set", KEY, b"v"],
        [b"eval_ro", b"return redis.%b(unpack(ARGV))" % call, b"1", KEY, *words.split()],
        [b"get", KEY],
    ):
        assert ours(*command) == server(*command)


def test_a_node_without_scripts_declines_a_read_only_script():
    block = [[b"eval_ro", b"return 1", b"1", KEY]]
    assert "turned off" in refusal_reason(block, runs_scripts=False)
    assert refusal_reason(block, runs_scripts=True) == ""


def test_long_lists_enter_lua_whole_unless_their_hashes_collide_for_too_long():
    key, names = OneKey(4 << 20), [b"%d" % number for number in range(1500)]
    assert key(b"eval", b"return ARGV", b"1", KEY, *names) == names
    assert key(b"eval", b"return redis.call('hmget', KEYS[1], unpack(ARGV))", b"1", KEY, *names) == [None] * 1500
    digits = [b"%05d" % number for number in range(40_000)]
    colliding = [b"x" * 70 + b"%bx%bx%bx" % (text[:2], text[2:4], text[4:] * 2) for text in digits]
    assert "CPU time" in key(b"eval", b"return 1", b"1", KEY, *colliding).text


@pytest.mark.parametrize(("instructions", "is_refused"), [(980_000, False), (1_010_000, True)])
def test_the_limit_of_instructions_counts_only_those_of_the_script(instructions, is_refused):
    script = [b"eval", b"for i = 1, %d do end" % instructions, b"0"]
    assert isinstance(run_without_key(script, Scripts(), 0, 1 << 20), Error) == is_refused
