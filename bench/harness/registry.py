"""Rows of the table of measurements: each has a question, a baseline, a goal, and the function that measures it.

Absolute figures differ by a factor of five between machines, and even between two minutes on a shared one. So most
goals are about a ratio. It is measured in interleaved rounds, and the median counts. If a goal is about time (a stall
or a lag), the figure of the baseline is shown beside it.
"""

import re
import statistics
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Any, TypeVar

from tools import releases

ROUNDS = 5
"""Interleaved rounds of a ratio. The median of five is right even if two rounds are disturbed."""
KEYS = 2_000_000
"""Keys in the cluster of the group `size`."""
MEMBERS = 64
"""Nodes of the group `members`."""
RATE = 2000
"""Reads and writes a second of the group `workers`."""
RELEASE = releases.PREVIOUS
DOCUMENT = releases.ROOT / "docs/sizing.md"
DOCUMENT_ROW = re.compile(r"^\| (?P<description>[^|\n]+) \|.*\| `(?P<name>[\w.-]+)` \|$", re.MULTILINE)
"""A line of that page's main table: a description, the figures, and the name of the row."""
SUCCESSORS = {
    "http-get-routed": "go-get", "http-put-routed": "go-put", "http-get-client": "http-get",
    "http-put-client": "http-put", "http-get-remote": "eight-get", "http-lag": "overload-healthz",
    "store-digest": "store-put",
}  # fmt: skip
"""Names of retired rows, and the rows that answer their questions now."""
SLOW = ("detection", "idle", "members", "memory-node", "felt", "quiet")
"""Prefixes of the rows that `all` leaves out, because they take most of an hour."""
_T = TypeVar("_T")


@dataclass(slots=True)
class Options:
    """How this run compares servers. The command line sets it."""

    against: str = RELEASE
    rounds: int = 7
    is_quick: bool = False
    keys: int = KEYS
    members: int = MEMBERS
    rate: int = RATE
    cases: str = ""
    """A regular expression for the cases of `longest-turn`, or the systems of `felt`."""
    rows: frozenset[str] = frozenset()
    """Names of the selected rows."""


OPTIONS = Options()


@dataclass(frozen=True, slots=True)
class Goal:
    """Bounds of a row's value. Both bounds count as met."""

    low: float | None = None
    high: float | None = None

    def text(self, unit: str) -> str:
        """Return the goal as text for the table."""
        if self.low is not None and self.high is not None:
            return f"{self.low:g} to {self.high:g}{unit}"
        if self.low is not None:
            return f">= {self.low:g}{unit}"
        return f"<= {self.high:g}{unit}" if self.high is not None else "-"

    def verdict(self, value: float) -> str:
        """Return `met`, `missed`, or `shown` when there is no goal."""
        if self.low is None and self.high is None:
            return "shown"
        is_met = (self.low is None or value >= self.low) and (self.high is None or value <= self.high)
        return "met" if is_met else "missed"


@dataclass(slots=True)
class Measured:
    """Result of a row's function."""

    value: float
    """The value that the goal is about: a ratio or a time in ms."""
    ours: str
    """Figure of the product, with its unit."""
    baseline: str
    """Figure of the baseline, with its unit."""
    cpu_us: tuple[float, float] | None = None
    """CPU time of the server processes in microseconds per request: of the product, and of the baseline."""
    details: dict[str, Any] = field(default_factory=dict)
    """More data for the JSON, such as the single rounds."""


@dataclass(frozen=True, slots=True)
class Row:
    """One row of the table."""

    name: str
    group: str
    title: str
    baseline: str
    unit: str
    goal: Goal
    measure: Callable[[], Measured]
    is_headline: bool = False
    """Whether a plain `make bench` measures it even if the page does not show it."""

    @property
    def command(self) -> str:
        """The command that measures only this row."""
        return f"make bench ONLY={self.name}"


class NotMeasurableError(Exception):
    """Something that a row needs is missing on this machine, or did not work."""


ROWS: list[Row] = []
"""All rows in the order of their registration."""


def row(
    name: str, title: str, *, baseline: str, unit: str = "", low: float | None = None, high: float | None = None
) -> Callable[[Callable[[], Measured]], Callable[[], Measured]]:
    """Register a function as a row. Its group is the name of its module."""

    def register(measure: Callable[[], Measured]) -> Callable[[], Measured]:
        group = measure.__module__.rpartition(".")[2]
        ROWS.append(Row(name, group, title, baseline, unit, Goal(low, high), measure))
        return measure

    return register


def _named(name: str) -> list[Row]:
    if name == "page":
        shown = [line["name"] for line in DOCUMENT_ROW.finditer(DOCUMENT.read_text(encoding="utf-8"))]
        return [item for item in ROWS if item.name in shown]
    if name == "headline":
        return [item for item in ROWS if item.is_headline] + _named("page")
    if name == "all":
        return [item for item in ROWS if not item.name.startswith(SLOW)]
    exact = [item for item in ROWS if SUCCESSORS.get(name, name) in (item.name, item.group)]
    return exact or [item for item in ROWS if item.name.startswith(name)]


def selected(only: Iterable[str]) -> list[Row]:
    """Return the rows for `headline`, `page`, `all`, groups, names or prefixes of names. Raises LookupError."""
    found = {name: _named(name) for name in only}
    if unknown := [name for name, rows in found.items() if not rows]:
        raise LookupError(f"there is no row or group called {' or '.join(unknown)}")
    return [item for item in ROWS if any(item in rows for rows in found.values())]


def in_turns(first: Callable[[], _T], second: Callable[[], _T], *, count: int = 0) -> tuple[list[_T], list[_T]]:
    """Return the rounds of two sides: so many, or as many as the command line says."""
    rounds: tuple[list[_T], list[_T]] = ([], [])
    for number in range(count or OPTIONS.rounds):
        for side in (1, 0) if number % 2 else (0, 1):
            rounds[side].append((first, second)[side]())
    return rounds


def median(values: Iterable[float]) -> float:
    """Return the median."""
    return statistics.median(values)


def rounded(values: Iterable[float], digits: int = 3) -> list[float]:
    """Round figures for the JSON."""
    return [round(value, digits) for value in values]
