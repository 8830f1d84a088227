"""One parser for each kind of value that people type, shared by flags, variables, files, queries and batches.

A parser accepts the spellings that other tools have taught their users, and ignores white space and one pair of quotes
around the value. It raises ValueError for anything else, and never guesses: a text with two plausible meanings raises
`UnclearError`, whose message says what to write instead. The caller checks ranges.
"""

from __future__ import annotations

import binascii
import codecs
import contextlib
import ipaddress
import math
import re
from collections.abc import Collection, Mapping
from typing import NamedTuple

VALUE_CHARACTERS_MAX = 300
"""Longest single value. The longest host name fits with a scheme and a port."""
LIST_CHARACTERS_MAX = 1 << 16
FILE_BYTES_MAX = 1 << 20
"""Largest settings file or key file."""
PEM_BYTES_MAX = 4 << 20
"""Largest PEM file. A bundle of all public authorities has about 220 KiB."""
PORT_MAX = 65535


class UnclearError(ValueError):
    """A text that was refused for a known reason. The message is advice, and never repeats the text."""


def advice_of(error: Exception) -> str:
    """Return the advice of a parser's error as the end of a sentence, or an empty text."""
    return f"; {error}" if isinstance(error, UnclearError) else ""


# --- words ------------------------------------------------------------------------------------------

_QUOTE_PAIRS = ('""', "''", "\u201c\u201d", "\u2018\u2019")
TRUE_WORDS = frozenset({"true", "t", "yes", "y", "on", "enabled", "1"})
FALSE_WORDS = frozenset({"false", "f", "no", "n", "off", "disabled", "0"})
NO_TTL_WORDS = ("none", "never", "null")


def unquoted(text: str) -> str:
    """Strip white space and one pair of quotes, which `docker run --env-file` leaves in. Never use it on a secret."""
    text = text.strip()
    if len(text) > 1 and text[0] + text[-1] in _QUOTE_PAIRS and text[-1] not in text[1:-1]:
        return text[1:-1].strip()
    return text


def _value(text: str) -> str:
    if len(text) > VALUE_CHARACTERS_MAX:
        raise UnclearError(f"a value has at most {VALUE_CHARACTERS_MAX} characters")
    return unquoted(text)


def is_word(text: str, *words: str) -> bool:
    """Tell whether a text is one of these lower-case words, in any case."""
    return unquoted(text).lower() in words


def parse_word(text: str, choices: Collection[str], synonyms: Mapping[str, str] | None = None) -> str:
    """Return the lower-case choice that a text names, in any case or by a synonym."""
    word = _value(text).lower()
    if word not in choices and synonyms:
        word = synonyms.get(word, word)
    if word not in choices:
        raise ValueError(text)
    return word


def parse_boolean(text: str) -> bool:
    """Read `true`, `Yes`, `on`, `1` and their opposites."""
    return parse_word(text, TRUE_WORDS | FALSE_WORDS) in TRUE_WORDS


# --- numbers ----------------------------------------------------------------------------------------

_DIGITS = r"\d+(?:_\d+)*"
_DECIMAL = rf"(?:{_DIGITS}(?:\.\d+)?|\.\d+)"
_WHOLE_NUMBER = re.compile(rf"([+-]?{_DIGITS})(?:\.00?)?")  # Not 1.000, which is a thousand in much of the world.
_EXPONENT_FORM = re.compile(r"\d(?:\.\d{1,14})?[eE]\+?(?:0?\d|1[0-4])")  # A float holds all of these exactly.
_QUORUM_WORDS = {"quorum": "quorum", "majority": "quorum", "all": "all", "one": "1", "two": "2", "three": "3"}


def _numeric_value(text: str) -> str:
    value = _value(text)
    if re.search(r"\d,\d", value):
        raise UnclearError("write numbers without a comma, as in 1.5 or 1500")
    return value


def parse_whole_number(text: str) -> int:
    """Read `3`, `-3`, `10_000`, and `3.0` or `1e+06`, which is how templates print whole numbers."""
    value = _numeric_value(text)
    if match := _WHOLE_NUMBER.fullmatch(value):
        return int(match[1])
    if _EXPONENT_FORM.fullmatch(value) and float(value).is_integer():
        return int(float(value))
    raise ValueError(text)


def parse_number(text: str) -> float:
    """Read a finite number."""
    number = float(_numeric_value(text))
    if not math.isfinite(number):
        raise ValueError(text)
    return number


def parse_quorum(text: str) -> str:
    """Read a consistency level such as `ALL`, `majority`, `ONE` or `2`. Return `quorum`, `all` or a number above 0."""
    if word := _QUORUM_WORDS.get(_value(text).lower()):
        return word
    count = parse_whole_number(text)
    if count < 1:
        raise ValueError(text)
    return str(count)


# --- sizes ------------------------------------------------------------------------------------------

_SIZE = re.compile(rf"({_DECIMAL}(?:e\+?\d\d?)?)\s*([a-z]*)")
_UNIT_BYTES = {
    unit: scale
    for scale, units in (
        (1, "b byte bytes"),
        (1 << 10, "k ki kib"), (10**3, "kb kilobyte kilobytes"),
        (1 << 20, "m mi mib"), (10**6, "mb megabyte megabytes"),
        (1 << 30, "g gi gib"), (10**9, "gb gigabyte gigabytes"),
        (1 << 40, "t ti tib"), (10**12, "tb terabyte terabytes"),
    )
    for unit in units.split()
}  # fmt: skip


def parse_size_bytes(text: str) -> int:
    """Read a size, in any case. `1GB` is decimal. `1GiB`, `1Gi` and `1G` are binary, as in Docker, Java and systemd."""
    match = _SIZE.fullmatch(_numeric_value(text).lower())
    if match is None or (unit := match[2] or "b") not in _UNIT_BYTES:
        raise ValueError(text)
    size = float(match[1]) * _UNIT_BYTES[unit]
    if math.isinf(size):
        raise ValueError(text)
    return int(size)


# --- durations --------------------------------------------------------------------------------------

_SECONDS = re.compile(_DECIMAL)
_TERM = re.compile(rf"({_DECIMAL})\s*([^\W\d_]+)\s*")
_CLOCK = re.compile(r"(\d+):([0-5]\d):([0-5]\d(?:\.\d+)?)")
_ISO_8601 = re.compile(r"p((?:[\d.]+[wd])*)(?:t((?:[\d.]+[hms])+))?")
_UNIT_S = {
    unit: scale
    for scale, units in (
        (1e-9, "ns nsec"),
        (1e-6, "us usec \u00b5s \u03bcs"),
        (0.001, "ms msec msecs millis millisecond milliseconds"),
        (1.0, "s sec secs second seconds"),
        (60.0, "m min mins minute minutes"),
        (3600.0, "h hr hrs hour hours"),
        (86400.0, "d day days"),
        (604800.0, "w wk week weeks"),
        (365 * 86400.0, "y yr year years"),
    )
    for unit in units.split()
}


def parse_duration_s(text: str) -> float:
    """Read `30`, `1.5s`, `10 s`, `5min`, `1h30m`, `2 days`, `PT1H30M` or `01:30:00` as seconds."""
    value = _numeric_value(text)
    if _SECONDS.fullmatch(value):
        return float(value)
    if clock := _CLOCK.fullmatch(value):
        return float(clock[1]) * 3600 + float(clock[2]) * 60 + float(clock[3])
    if iso := _ISO_8601.fullmatch(value.lower()):
        value = iso[1] + (iso[2] or "")
    return _sum_of_terms_s(value)


def _sum_of_terms_s(text: str) -> float:
    """Add up numbers with units, each unit smaller than the one before."""
    total_s, previous_unit_s, position = 0.0, math.inf, 0
    while term := _TERM.match(text, position):
        if term[2] == "M" and term.span() == (0, len(text)):
            raise UnclearError("M can mean minutes or months: write min or d")
        unit_s = _UNIT_S.get(term[2].lower(), math.inf)
        if unit_s >= previous_unit_s:
            raise ValueError(text)
        total_s += float(term[1]) * unit_s
        previous_unit_s, position = unit_s, term.end()
    if not text or position < len(text):
        raise ValueError(text)
    return total_s


# --- addresses --------------------------------------------------------------------------------------

_ADDRESS = re.compile(r"(?:([A-Za-z]+)://)?(?:\[([^\]]+)\]|([\w.-]*|\*))(?::([0-9]+))?/*")
_HOST_NAME = re.compile(r"[\w.-]{1,253}")


class Address(NamedTuple):
    """The parts of an address as it was typed. A missing part is empty, or None for the port."""

    scheme: str
    host: str
    port: int | None


def _is_ip_address(text: str) -> bool:
    try:
        ipaddress.ip_address(text)
    except ValueError:
        return False
    return True


def parse_typed_address(text: str) -> Address:
    """Read `HOST:PORT`, `HOST`, `:PORT`, `PORT` or `SCHEME://HOST:PORT/`. The host `*` is returned as `::`."""
    value = _value(text)
    if "@" in value:
        raise UnclearError("an address has no user name or password")
    if _is_ip_address(value):
        head, _, tail = value.rpartition(":")
        if tail.isdigit() and _is_ip_address(head):
            raise UnclearError("put an IPv6 address in brackets, as in [fd00::1]:7946")
        return Address("", value, None)
    match = _ADDRESS.fullmatch(f":{value}" if value.isdigit() else value)
    if match is None:
        raise ValueError(text)
    host, port = match[2] or match[3].replace("*", "::"), int(match[4]) if match[4] else None
    is_typo = port is None and not host.strip("0123456789.-_")  # Such as 10.0.0.1.80.
    is_name = not is_typo and (not host or _HOST_NAME.fullmatch(host))
    if not (is_name or _is_ip_address(host)) or (port or 0) > PORT_MAX:
        raise ValueError(text)
    return Address((match[1] or "").lower(), host, port)


def split_list(text: str) -> list[str]:
    """Split a list of addresses at commas, semicolons and white space. `["a", "b"]` and `[a b]` are lists too."""
    if len(text) > LIST_CHARACTERS_MAX:
        raise UnclearError(f"a list has at most {LIST_CHARACTERS_MAX} characters")
    text = unquoted(text)
    if text.startswith("[") and text.endswith("]") and not _is_ip_address(text[1 : text.index("]")]):
        text = text[1:-1]
    return [item for item in map(unquoted, re.split(r"[,;\s]+", text)) if item]


def parse_address(text: str) -> tuple[str, int]:
    """Split exactly `host:port` (IPv6 in brackets), the form that settings hold and nodes exchange."""
    host, separator, port = text.rpartition(":")
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
    elif ":" in host:
        raise ValueError(text)
    if not separator or not host or not port.isascii() or not port.isdigit() or int(port) > PORT_MAX:
        raise ValueError(text)
    return host, int(port)


def format_address(host: str, port: int) -> str:
    """Join a host and a port, with brackets around an IPv6 address."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


# --- files and bodies -------------------------------------------------------------------------------

_ENCODING_OF_BOM = {
    codecs.BOM_UTF32_LE: "utf-32", codecs.BOM_UTF32_BE: "utf-32",  # First, because one begins like UTF-16's.
    codecs.BOM_UTF16_LE: "utf-16", codecs.BOM_UTF16_BE: "utf-16",
}  # fmt: skip
_URL_SAFE_TO_STANDARD = bytes.maketrans(b"-_", b"+/")
_PLAIN_WORD = re.compile(r"[a-z0-9]+|[A-Z]?[a-z]{2,}(?:[A-Z][a-z]{2,})*[0-9]*|(?!.*AA)[A-Z]{3,}")  # AA is a zero byte.


def decode_text(data: bytes, *, bytes_max: int = FILE_BYTES_MAX, errors: str = "strict") -> str:
    """Decode UTF-8, or the encoding that a byte order mark names. Drop the mark, and end all lines with a line feed.

    `errors` is as in `bytes.decode`: a format with comments can tolerate a legacy encoding there.
    """
    if len(data) > bytes_max:
        raise UnclearError(f"it is larger than {bytes_max} bytes")
    encoding = next((name for mark, name in _ENCODING_OF_BOM.items() if data.startswith(mark)), "utf-8-sig")
    try:
        text = data.decode(encoding, errors)
    except UnicodeDecodeError:
        text = None
    if text is None or "\0" in text:
        raise UnclearError("it is not text in a known encoding: save it as UTF-8")
    return text.replace("\r\n", "\n").replace("\r", "\n")


def decode_pem(data: bytes) -> bytes:
    """Undo what editors and YAML do to a file of certificates or keys. All PEM files pass through here.

    The result is what OpenSSL and gRPC expect: ASCII, without indentation or blank lines, and each marker on a line of
    its own, even where files were joined without a last line feed.
    """
    text = decode_text(data, bytes_max=PEM_BYTES_MAX, errors="replace")
    lines = text.encode("ascii", "ignore").replace(b"-" * 10, b"-----\n-----").splitlines()
    return b"".join(line.strip() + b"\n" for line in lines if line.strip())


def parse_base64(text: str, *, may_be_plain: bool = False) -> bytes:
    """Decode base64 or base64url, padded or not, on one line or wrapped. The time is linear in the length.

    Plain text must not pass for base64 more often than necessary. So spaces within a line are refused, and outside the
    standard form, the unused bits of the last character must be zero, as every encoder leaves them. With
    `may_be_plain`, a word, number or slug outside the standard form must also decode to text.
    """
    typed = text.encode("ascii")
    with contextlib.suppress(binascii.Error):
        return binascii.a2b_base64(typed, strict_mode=True)
    standard = typed.strip().translate(_URL_SAFE_TO_STANDARD, b"\r\n")
    standard += b"=" * (-len(standard) % 4)
    data = binascii.a2b_base64(standard, strict_mode=True)
    if binascii.b2a_base64(data, newline=False) != standard:
        raise ValueError("no encoder writes this")
    if may_be_plain and is_plain_by_mistake(text.strip(), data):
        raise UnclearError("send standard base64 with padding")
    return data


def is_plain_by_mistake(text: str, data: bytes) -> bool:
    """Return whether base64 reads like a word, number or slug, and the data that it decodes to is no text."""
    is_encoded = text.endswith("=") or "+" in text  # This spares most values of a batch the slower tests.
    return not is_encoded and _looks_plain(text) and not _is_printable(data)


def _looks_plain(text: str) -> bool:
    if len(text) > VALUE_CHARACTERS_MAX:
        return False
    return text.removeprefix("-").isdigit() or all(map(_PLAIN_WORD.fullmatch, re.split(r"[-_/]", text)))


def _is_printable(data: bytes) -> bool:
    return data.translate(None, b"\t\r\n").decode(errors="surrogateescape").isprintable()
