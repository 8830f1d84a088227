"""Merges the errors and the slow requests of all nodes in `/debug/cluster`, for `zephyr top`."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from zephyr.cli.keys import reprinted
from zephyr.cli.top_figures import number, seconds, size

REASON_WIDTH_MIN = 19
ERROR_SHOWN_S = 600.0
"""How long after its last occurrence an error is still counted on the screen."""


class Errors(NamedTuple):
    """The errors of one command and reason across the cluster. Node, client and detail are those of the latest."""

    protocol: str
    command: str
    reason: str
    recent: int
    total: int
    age_s: float
    node: str
    client: str
    client_name: str
    detail: str
    summary: str
    """A description for people, in place of the reason. It may be empty."""


class Slow(NamedTuple):
    """The slowest request of one command and key."""

    protocol: str
    command: str
    key: str
    database: int
    times: int
    age_s: float
    took_s: float
    wait_s: float
    run_s: float
    reply_s: float
    request_bytes: int
    reply_bytes: int
    is_large: bool
    node: str
    client: str
    client_name: str


def _rows(now: Mapping[str, Any], field: str, row_type: type[Errors | Slow]) -> Iterator[dict[str, Any]]:
    """Yield the rows of all nodes. An older node has none, and any value of a peer may be null."""
    for entry in now["nodes"]:
        for row in (entry["info"] or {}).get(field, ()):
            known = {**row, "node": entry["id"], "total": row["count"], "times": row["count"]}
            texts = {"protocol", "command", "reason", "key", "node", "client", "client_name", "detail", "summary"}
            empty = {name: "" if name in texts else 0 for name in row_type._fields}
            yield {name: nothing if known.get(name) is None else known[name] for name, nothing in empty.items()}


def errors_of(now: Mapping[str, Any]) -> list[Errors]:
    """Return the errors of the cluster, the most frequent recent ones first."""
    found: dict[tuple[str, ...], Errors] = {}
    for row in (Errors(**fields) for fields in _rows(now, "troubles", Errors)):
        other = found.get(row[:3], row._replace(recent=0, total=0))
        last = min(row, other, key=lambda item: item.age_s)
        found[row[:3]] = last._replace(recent=row.recent + other.recent, total=row.total + other.total)
    return sorted(found.values(), key=lambda row: (-row.recent, row.age_s))


def slow_of(now: Mapping[str, Any]) -> list[Slow]:
    """Return the slow requests of the cluster. Large ones come first, because they may be why others are slow."""
    found: dict[tuple[object, ...], Slow] = {}
    for row in (Slow(**fields) for fields in _rows(now, "slow", Slow)):
        other = found.get(row[:4], row._replace(times=0))
        worst = max(row, other, key=_weight)
        found[row[:4]] = worst._replace(times=row.times + other.times, age_s=min(row.age_s, other.age_s))
    return sorted(found.values(), key=_weight, reverse=True)


def _weight(row: Slow) -> tuple[bool, float]:
    return row.is_large, row.took_s


def error_lines(errors: list[Errors]) -> list[tuple[str, str]]:
    """Return a heading and the lines of the last minute's errors, each with its style. Earlier ones share a line."""
    recent = [(row, row.summary or row.reason) for row in errors if row.recent]
    width = max([REASON_WIDTH_MIN, *(len(reason) for _, reason in recent)])
    lines = [(f"Errors/min   Ago {'Command':<16} {'Reason':<{width}} Last client", "reverse")] if recent else []
    for row, reason in recent:
        counts = f"{number(row.recent):>10} {_ago(row.age_s):>5}"
        lines.append((f"{counts} {row.command:<16} {reason:<{width}} {row.client} {row.client_name}".rstrip(), "red"))
    if ended := sum(not row.recent and row.age_s < ERROR_SHOWN_S for row in errors):
        kinds = "1 kind of error has" if ended == 1 else f"{ended} kinds of errors have"
        lines.append((f"{kinds} stopped; see zephyr top --show errors", "dim"))
    return lines


def slow_lines(slow: list[Slow]) -> list[tuple[str, str]]:
    """Return a heading and the lines of the slow requests, each with its style."""
    lines = []
    for row in slow:
        parts_s = {"wait": row.wait_s, "run": row.run_s, "reply": row.reply_s}
        database = f" (database {row.database})" if row.database else ""
        text = (
            f"{seconds(row.took_s):>10} {_ago(row.age_s):>5} {max(parts_s, key=parts_s.__getitem__):<6} "
            f"{size(row.request_bytes + row.reply_bytes):>8} {number(row.times):>5} "
            f"{row.command} {reprinted(row.key) if row.key else ''}{database}"
        )
        lines.append((text.rstrip(), "yellow" if row.is_large else ""))
    return [("      Slow   Ago Mostly     Size Times Request", "reverse"), *lines] if lines else []


def _ago(age_s: float) -> str:
    return f"{age_s:.0f} s"
