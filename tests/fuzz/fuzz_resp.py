"""The parser of Redis requests: its result does not depend on where reads end, and its memory is bounded."""

import zlib

from zephyr.api.resp.wire.encoding import encode
from zephyr.api.resp.wire.parser import COMMANDS_MAX, LINE_BYTES_MAX, RespParser

BYTES_MAX = 20_000
RESP_SEEDS = [
    encode([b"SET", b"key", b"value"], 2) + encode([b"GET", b"key"], 2),
    encode([b"SET", b"", b"\r\n$1\r\nx\r\n"], 2) + b"*0\r\n*-1\r\n\r\n" + encode([b"PING"], 2),
    b"set 'it\\'s' \"a\\x41\\n\"\r\nPING\n",
    encode([b""] * 450, 2) + encode([b"PING"], 2),
]


def parsed(data, step, bytes_max=BYTES_MAX):
    parser, commands = RespParser(bytes_max, bytes_max), []
    for at in range(0, len(data), step):
        rest = data[at : at + step]
        while rest:
            rest = parser.feed(rest)
            assert len(parser.commands) <= COMMANDS_MAX
            assert len(parser._pieces) + len(parser._line) <= parser.size_bytes <= bytes_max + LINE_BYTES_MAX
            commands += parser.commands
            parser.commands.clear()
    return commands, parser.failure, not parser.failure and parser.size_bytes


def resp(data):
    commands, failure, unfinished = whole = parsed(data, len(data) or 1)
    assert parsed(data, 1 + zlib.crc32(data) % 40 + len(data) // 200) == whole
    assert encode(failure, 2).count(b"\n") == 1
    for words in commands[:10]:
        if isinstance(words, list):
            assert parsed(encode(words, 2), 1 << 30, 1 << 30) == ([words], None, 0)
    return not failure and not unfinished
