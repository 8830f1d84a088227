"""Tells from their names whether the columns of a row are in another order than the fields of a named tuple."""

from __future__ import annotations

import re
from functools import lru_cache
from itertools import product

STEM_LENGTH = 3
"""A word of at least this length may abbreviate another, as `lat` does `latitude`."""
_WORD_FIT = 2 * 2520
"""Divisible by 2 and by up to ten words, so that fits which are equal also add up equally."""
_WORD = re.compile(r"\d+|[A-Z]+(?![a-z])|[A-Z]?[^\W\d_A-Z]+")


@lru_cache(maxsize=256)
def is_out_of_order(names: tuple[str, ...], fields: tuple[str, ...]) -> bool:
    """Tell whether the columns fit the fields better in another order. Names that fit none are just other labels."""
    pairs = [(name, field) for name, field in zip(names, fields, strict=False) if name != field]
    fits = [[_fit(name, field) for _, field in pairs] for name, _ in pairs]
    return _has_misplaced_name(names, fields) or _has_better_order(fits)


def _has_misplaced_name(names: tuple[str, ...], fields: tuple[str, ...]) -> bool:
    """Tell whether a column is named like another field, or resembles only a field that lacks its own column too."""
    if len({*map(str.lower, fields)}) == len(fields):  # Some databases spell all names in capitals.
        names, fields = tuple(map(str.lower, names)), tuple(map(str.lower, fields))
    pairs = [*zip(names, fields, strict=False)]
    if any(name != field and name in fields for name, field in pairs):
        return True
    strays = [(name, field) for name, field in pairs if not _resembles(name, field)]
    return any(_resembles(name, field) for name, _ in strays for _, field in strays)


def _resembles(name: str, field: str) -> bool:
    """Tell whether two names share a word, as `user_id` and `id` do, or the beginning of one."""
    return any(_word_fit(*words) for words in product(name.split("_"), field.split("_")))


def _fit(name: str, field: str) -> int:
    """Return how much of a field's name is in a column's. A number alone, as in the label `count_1`, says nothing."""
    given, wanted = ([word.lower() for word in _WORD.findall(text)] for text in (name, field))
    found = {word: max((_word_fit(word, other) for other in given), default=0) for word in wanted}
    return sum(found.values()) // len(found) if any(found[word] for word in found if not word.isdecimal()) else 0


def _word_fit(first: str, second: str) -> int:
    short, long = sorted((first, second), key=len)
    if short == long != "":
        return _WORD_FIT
    return _WORD_FIT // 2 if len(short) >= STEM_LENGTH and long.startswith(short) else 0


def _has_better_order(fits: list[list[int]]) -> bool:
    """Tell whether moving some columns in a circle raises the sum of `fits[column][place]`.

    This is Bellman and Ford's search for a cycle: without one, the best chain of moves to each place stops growing.
    """
    gains = [0] * len(fits)
    for _ in range(len(fits) + 1):
        before = gains.copy()
        for column, row in enumerate(fits):
            gains = [max(gain, gains[column] + fit - row[column]) for gain, fit in zip(gains, row, strict=True)]
        if gains == before:
            return False
    return True
