"""Parses the file of `--tokens`: one line `NAME ROLE SECRET` for each token.

Errors name the line but quote nothing from it, because any field of a mistyped line may be a secret.
"""

import re
from dataclasses import dataclass, field
from enum import IntEnum
from typing import Final

from zephyr.errors import ConfigError
from zephyr.text.readers import decode_text, parse_word, unquoted

TOKENS_MAX: Final = 1024
SECRET_CHARACTERS_MIN, SECRET_CHARACTERS_MAX = 16, 512
"""Nodes do not throttle wrong guesses, so a secret must be too long to guess."""
NAME_PATTERN: Final = re.compile(r"\w[\w.@+/-]{0,63}")
NAME_RULE: Final = "a name has 1 to 64 letters, digits or . _ - @ + /"
_COMMENT: Final = re.compile(r"(^|\s)#.*")


class Role(IntEnum):
    """What a client may do. Each role includes those before it."""

    NONE = 0
    """No valid token: only probes."""
    MONITOR = 1
    READ = 2
    WRITE = 3
    ADMIN = 4

    def __str__(self) -> str:
        """Return the word for files and messages."""
        return self.name.lower()


ROLES: Final = {str(role): role for role in Role if role}
_ROLE_SYNONYMS: Final = {
    "monitoring": "monitor", "reader": "read", "readonly": "read", "read-only": "read", "writer": "write",
    "readwrite": "write", "read-write": "write", "administrator": "admin",
}  # fmt: skip


@dataclass(frozen=True, slots=True)
class TokenLine:
    """One access token, as a line of the file defines it."""

    name: str
    role: Role
    secret: str = field(repr=False)
    number: int = field(default=0, compare=False)
    """The number of the line."""


def parse_role(text: str) -> Role:
    """Read a role in any case. Raises ValueError."""
    try:
        return ROLES[parse_word(text, ROLES, _ROLE_SYNONYMS)]
    except ValueError:
        raise ValueError(f"the role must be one of {', '.join(ROLES)}") from None


def parse_tokens(content: bytes) -> list[TokenLine]:
    """Read the file. A name may repeat, so that a client can have two secrets during a rotation.

    Raises ConfigError. A blank file is an error, because it is usually being written. One with only comments is valid.
    """
    tokens, problem = _read(content)
    if problem:
        raise ConfigError(problem)
    return tokens


def valid_tokens(content: bytes) -> list[TokenLine]:
    """Return the tokens of the valid lines. Raises ConfigError if the file is not text."""
    tokens, _ = _read(content)
    if not tokens:
        _decoded(content, errors="strict")  # Any bytes can be decoded with replacements, and have no valid line then.
    return tokens


def _decoded(content: bytes, errors: str) -> str:
    try:
        return decode_text(content, errors=errors).replace("\ufeff", "")  # Joined files have a byte order mark each.
    except ValueError as error:
        raise ConfigError(str(error)) from None


def _read(content: bytes) -> tuple[list[TokenLine], str]:
    """Return the tokens of the valid lines, and the first mistake. A secret on two lines gets the lower role."""
    text = _decoded(content, errors="replace")
    found: dict[str, TokenLine] = {}
    problem = "" if text.strip() else "it is empty; add a line with `zephyr token new`"
    for number, line in enumerate(text.split("\n"), start=1):
        try:
            token = _parse_line(line, number)
        except ValueError as error:
            token, problem = None, problem or f"line {number}: {error}"
        if token is None:
            continue
        if len(found) >= TOKENS_MAX and token.secret not in found:
            return [*found.values()], problem or f"line {number}: more than {TOKENS_MAX} tokens"
        first = found.setdefault(token.secret, token)
        if first != token:
            problem = problem or f"line {number}: the secret is the same as on line {first.number}"
            found[token.secret] = token if token.role < first.role else first
    return [*found.values()], problem


def _parse_line(line: str, number: int) -> TokenLine | None:
    line = _COMMENT.sub("", line)
    if re.match(r"\s*+[^\s,;]*+\s*+[,;]", line):  # A row of a spreadsheet. Otherwise a secret may contain both.
        line = line.replace(",", " ").replace(";", " ")
    fields = [unquoted(word) for word in line.split()]  # Clients strip the same quotes from a secret.
    if [word.lower() for word in fields] in ([], ["name", "role", "secret"]):
        return None
    if len(fields) != 3:
        raise ValueError(f"expected the 3 fields NAME ROLE SECRET, found {len(fields)}")
    name, role, secret = fields[0], parse_role(fields[1]), fields[2]
    if not NAME_PATTERN.fullmatch(name):
        raise ValueError(NAME_RULE)
    if not re.fullmatch(f"[!-~]{{{SECRET_CHARACTERS_MIN},{SECRET_CHARACTERS_MAX}}}", secret):
        raise ValueError(
            f"a secret has {SECRET_CHARACTERS_MIN} to {SECRET_CHARACTERS_MAX} visible ASCII characters; "
            "`zephyr token new` makes one"
        )
    return TokenLine(name, role, secret, number)
