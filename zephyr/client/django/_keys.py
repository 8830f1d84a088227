"""How the Django backend names its keys in the cluster, and which of those names a pattern selects.

    Django's key function returns     The stored name
    shop:1:page                       shop:1:page
    page.1                            shop:~page.1
    1,024 bytes or more               the first 960 bytes, and a digest of all

So every name begins with `KEY_PREFIX` and a colon.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Callable, Mapping
from typing import Any

KEY_BYTES_MAX = 1024
"""Longer keys end in a digest. A node takes more, but proxies limit the length of a URL."""
PREFIX_BYTES_MAX = 512
FOREIGN = b"~"
"""Follows the prefix if the key function has not put that in front. No two keys are then stored as one."""
_DIGEST_BYTES = 64
_KEPT_BYTES = KEY_BYTES_MAX - _DIGEST_BYTES
assert PREFIX_BYTES_MAX < _KEPT_BYTES

_PLACEHOLDER = "7183049265013"
"""Takes the place of a wildcard in a key function. Digits survive quoting and a change of case."""
_TOKEN = re.compile(r"(?P<wildcard>\*+|\?|\[(?:\\.|[^\]]-.|[^\]])*\]?)|\\?.", re.DOTALL)
_SET = re.compile(rb"\[(\^?)((?:\\.|[^\]]-.|[^\]])*)", re.DOTALL)
_SET_ITEM = re.compile(rb"\\(.)|(.)(?:-(.))?", re.DOTALL)


def prefix_of(params: Mapping[str, Any]) -> bytes:
    """Return what all names of an alias begin with."""
    return to_bytes(f"{params.get('KEY_PREFIX', '')}:")


def to_bytes(text: str) -> bytes:
    """Encode a key. One that comes from a request's JSON can hold half of a surrogate pair."""
    return text.encode("utf-8", "surrogatepass")


def stored_name(made: bytes, prefix: bytes) -> bytes:
    """Return the name for a result of the key function."""
    if not made.startswith(prefix) or made.startswith(FOREIGN, len(prefix)):
        made = prefix + FOREIGN + made
    return made if len(made) < KEY_BYTES_MAX else made[:_KEPT_BYTES] + hashlib.sha256(made).hexdigest().encode()


def is_shortened(name: bytes) -> bool:
    """Return whether a name ends in a digest, so that its key is unknown."""
    return len(name) == KEY_BYTES_MAX


class Pattern:
    """A glob pattern of Redis for the keys of one alias and version.

    Only its text goes through the key function. What that adds, such as a prefix with a star, is therefore literal.
    """

    def __init__(self, pattern: str, make_key: Callable[[str], str], prefix: bytes) -> None:
        tokens = list(_TOKEN.finditer(pattern))
        wildcards = [token[0] for token in tokens if token["wildcard"]]
        template = "".join(_PLACEHOLDER if token["wildcard"] else token[0][-1] for token in tokens)
        texts = [to_bytes(text) for text in make_key(template).split(_PLACEHOLDER)]
        self.is_usable = len(texts) == len(wildcards) + 1
        """False if the key function has not kept the wildcards, for example because it hashes each key."""
        self._prefix = prefix
        self._frame = make_key(_PLACEHOLDER).partition(_PLACEHOLDER)
        self._only_name = None if wildcards else stored_name(texts[0], prefix)
        self._expression = _compiled(texts, wildcards if self.is_usable else [])
        self.start = prefix if prefix.startswith(texts[0]) else stored_name(texts[0], prefix)[:_KEPT_BYTES]
        """All names that match begin with this."""

    def selects(self, name: bytes) -> bool:
        """Return whether a name under `start` matches. A shortened one counts if its lost end could."""
        if is_shortened(name):
            return self._only_name in (None, name)
        return self._expression.fullmatch(self._made(name)) is not None

    def key_of(self, name: bytes, reverse: Callable[[str], str] | None) -> str:
        """Return the key of a name, by default by removing what the key function puts around each key."""
        try:
            made = self._made(name).decode(errors="surrogatepass")
        except UnicodeDecodeError:  # Another program has written it.
            made = self._made(name).decode(errors="replace")
        before, _, after = self._frame
        return made.removeprefix(before).removesuffix(after) if reverse is None else reverse(made)

    def _made(self, name: bytes) -> bytes:
        return name.removeprefix(self._prefix + FOREIGN)


def _compiled(texts: list[bytes], wildcards: list[str]) -> re.Pattern[bytes]:
    """The first match between two stars is as good as any. A lookahead commits to it, or backtracking could explode."""
    parts = [re.escape(texts[0])]
    for wildcard, text in zip(wildcards, texts[1:], strict=False):
        if wildcard.startswith("*"):
            parts.append(re.escape(text))
        else:
            parts[-1] += (b"." if wildcard == "?" else _set_of(to_bytes(wildcard))) + re.escape(text)
    middle = [b"(?=(?P<p%d>.*?%b))(?P=p%d)" % (number, part, number) for number, part in enumerate(parts[1:-1])]
    return re.compile(b"".join([parts[0], *middle, b".*" + parts[-1] if len(parts) > 1 else b""]), re.DOTALL)


def _set_of(wildcard: bytes) -> bytes:
    """As in Redis, a set matches one byte, a range may run backwards, and the closing bracket may be missing."""
    [(negation, items)] = _SET.findall(wildcard)
    spans = [b"".join(groups) for groups in _SET_ITEM.findall(items)]
    if not spans:
        return b"." if negation else b"(?!)"
    return b"[%b%b]" % (negation, b"".join(b"\\x%02x-\\x%02x" % (min(span), max(span)) for span in spans))
