"""The advice in a refusal whose request would run in an atomic database. Few users would find those by themselves."""

from __future__ import annotations

from typing import Final

from zephyr.redis.replies import Error

ADVICE: Final = "use database 16, where keys with one hash tag change together; in this database, "


def advised(text: str) -> str:
    """Put the advice right behind an error's code, where `/debug` does not cut it off."""
    code, _, rest = text.partition(" ")
    return f"{code} {ADVICE}{rest}"


def with_advice(error: Error) -> Error:
    """Like `advised`, for a reply. It leaves an error alone that Redis has too."""
    return Error(advised(error.text), error.reason) if error.is_refusal else error


def without_advice(error: Error) -> Error:
    """Take the advice out of an error, for a client that cannot follow it."""
    return Error(error.text.replace(ADVICE, "", 1), error.reason) if ADVICE in error.text else error
