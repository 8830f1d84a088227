"""The tables of docs/memory.md."""

from __future__ import annotations

import re
from fractions import Fraction

from zephyr.config import Settings
from zephyr.protocol._accounts import BUFFERS, MIB, STORE_PARTS, ceilings, total_bytes_of
from zephyr.protocol._ledger import Ledger

_EXAMPLES = [Settings(id="n1", memory=memory_mib * MIB) for memory_mib in (192, 1024)]


def _sizes(sizes_bytes: list[int]) -> list[str]:
    return [f"{size_bytes / MIB:.0f} MiB" for size_bytes in sizes_bytes]


def _with_table(page: str, first_title: str, rows: list[list[str]]) -> str:
    text = "".join(f"| {' | '.join(row)} |\n" for row in rows)
    page, count = re.subn(rf"(?m)^(\| {first_title} \|.*\n.*\n)(?:\|.*\n)*", lambda found: found[1] + text, page)
    if count != 1:
        raise ValueError(f"docs/memory.md needs one table that begins with {first_title}")
    return page


def with_memory_rows(page: str) -> str:
    """Return the page with a current row for each account."""
    buffers = [
        [f"`{name}`", row.holds, *_sizes([ceilings(settings)[name] for settings in _EXAMPLES]), row.when_full]
        for name, row in BUFFERS.items()
    ]
    totals = _sizes([total_bytes_of(settings) for settings in _EXAMPLES])
    largest = _sizes([Ledger(settings).request_bytes_max() for settings in _EXAMPLES])
    buffers.append(["**Total**", "All of these", *totals, "Large requests wait"])
    buffers.append(["**One request**", "Its body and its response", *largest, "It gets an error that names `--memory`"])
    parts = [[name, row.holds, str(Fraction(row.share)), row.when_full] for name, row in STORE_PARTS.items()]
    return _with_table(_with_table(page, "Account", buffers), "Part", parts)
