"""`zephyr top`: a live table of all nodes, their errors and their slow requests. Keystrokes sort and filter it.

The command asks one node for the state of all nodes (`/debug/cluster`). It computes requests per second and the 99th
percentile of durations from the difference between two responses. `NodeTable` decides what to show, without any
terminal.
"""

import contextlib
import os
import select
import sys
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from importlib.util import find_spec
from typing import Any, NamedTuple, cast

import click

from zephyr.cli.client import ask, client_options, document_of, duration_s
from zephyr.cli.keys import reprinted
from zephyr.cli.names import MemberNames
from zephyr.cli.options import AnyCaseChoice
from zephyr.cli.output import CliError, print_json, printable, ring_summary
from zephyr.cli.top_clients import Errors, Slow, error_lines, error_report, errors_of, slow_lines, slow_of
from zephyr.cli.top_figures import number, percent, seconds
from zephyr.documents.cluster import Cluster, NodeEntry
from zephyr.documents.views import MemberGossip, Views
from zephyr.text.redact import redact

DATA_OPERATIONS = ("get", "head", "put", "delete", "incr", "patch", "batch", "scan")
"""Operations that count as requests. Admin endpoints do not, because this command polls one itself."""
QUANTILE = 0.99
HOT_KEYS = 3
LIST_LINES_MIN = 4
"""Lines reserved for the errors, and also for the slow requests, however many nodes there are."""
DEATH_SHOWN_S = 600.0
"""The summary names a dead member for this long. Its row goes as soon as it is out of the ring."""
KEY_WAIT_S = 0.1
ESCAPE, ENTER, BACKSPACE = "\x1b", ("\r", "\n"), ("\x7f", "\b")
ID_WIDTH = 14
NAME_WIDTH_MAX = 21
"""The column of the nodes grows to this width for long names, which fills 80 characters."""
HELP = "keys: a letter sorts, again reverses; / filters; space pauses; q quits"


class NodeRow(NamedTuple):
    """The figures of one node in the table. An unknown value is None."""

    node: str
    requests_s: float | None = None
    p99_s: float | None = None
    hit_ratio: float | None = None
    memory_ratio: float | None = None
    entries: float | None = None
    copies_missing: float | None = None
    ring: str = ""
    lag_s: float | None = None
    silence: str = ""
    """Reason why the node did not answer. Empty if it did."""
    hot_key: str | None = None
    hot_key_ratio: float | None = None
    """The key that the node uses most, if the token may see keys, and its share of all uses."""


class Column(NamedTuple):
    """How one field of a row is shown, and the key that sorts by it."""

    key: str
    title: str
    width: int
    write: Callable[[Any], str]
    is_largest_first: bool = True


COLUMNS: dict[str, Column] = {
    "node": Column("n", "Node", ID_WIDTH, str, is_largest_first=False),
    "requests_s": Column("r", "Req/s", 6, number),
    "p99_s": Column("p", "P99", 7, seconds),
    "hit_ratio": Column("h", "Hits", 5, percent),
    "memory_ratio": Column("m", "Memory", 6, percent),
    "entries": Column("e", "Entries", 7, number),
    "copies_missing": Column("c", "Copying", 7, number),
    "ring": Column("s", "Source", 6, str, is_largest_first=False),
    "lag_s": Column("l", "Lag", 7, seconds),
}
"""Columns by field. All together are 73 characters wide, of 80."""
_BY_KEY = {column.key: field for field, column in COLUMNS.items()}


def rows_of(now: Cluster, before: Cluster | None) -> list[NodeRow]:
    """Compare two responses to `/debug/cluster`. Without an earlier one, rows have no rates."""
    elapsed_s = 0.0 if before is None else (now["now_unix_ms"] - before["now_unix_ms"]) / 1000
    earlier = {} if before is None else {entry["id"]: entry for entry in before["nodes"] if entry["info"]}
    return [_row(entry, earlier.get(entry["id"]), elapsed_s) for entry in now["nodes"]]


def _row(entry: NodeEntry, before: NodeEntry | None, elapsed_s: float) -> NodeRow:
    views, info = entry["views"], entry["info"]
    if not views or not info:
        return NodeRow(entry["id"], silence=entry["reason"] or "no data in the response")
    bytes_max = info["bytes_max"]
    row = NodeRow(
        entry["id"],
        memory_ratio=info["bytes"] / bytes_max if bytes_max else None,
        entries=info["items"],
        copies_missing=info["slots_pending"],
        ring=views["authority"],
        lag_s=views["gossip"]["event_loop_lag_s"],
        hot_key=next(map(_hot_key_text, info["hot_keys"]), None),
        hot_key_ratio=info["hot_key_ratio"] or None,
    )
    then = before["info"] if before else None
    if then is None or then["epoch"] != info["epoch"] or elapsed_s <= 0:
        return row  # The counters of a restarted node begin at 0.
    requests = sum(info["requests"].get(name, 0) - then["requests"].get(name, 0) for name in DATA_OPERATIONS)
    hits = info["hits"] - then["hits"]
    misses = info["misses"] - then["misses"]
    durations = {bound: count - then["durations"].get(bound, 0) for bound, count in info["durations"].items()}
    return row._replace(
        requests_s=requests / elapsed_s,
        p99_s=quantile_s(durations),
        hit_ratio=hits / (hits + misses) if hits + misses else None,
    )


def miss_lines(now: Cluster) -> list[str]:
    """Return the shares of the causes of misses, and the node's conclusion."""
    misses = now["misses"]
    if not (total := sum(misses["causes"].values())):
        return []
    shares = ", ".join(
        f"{percent(count / total)} {'not known' if cause == 'unknown' else cause}"
        for cause, count in sorted(misses["causes"].items(), key=lambda item: -item[1])
        if count
    )
    lines = [f"Misses ({'last minute' if misses['is_recent'] else 'since start'}): {shares}", misses["conclusion"]]
    if misses["needs_memory"]:
        lines.append("First see at /debug#prefixes what fills the memory")
    return [printable(line) for line in lines if line]


def quantile_s(durations: Mapping[str, float]) -> float | None:
    """Return the smallest bound that `QUANTILE` of the requests did not exceed.

    `durations` has the number of requests by upper bound in seconds. None: there were no requests, or the quantile
    exceeds all bounds.
    """
    left = sum(durations.values()) * QUANTILE
    if not left:
        return None
    for bound, count in sorted(durations.items(), key=lambda item: float(item[0])):
        left -= count
        if left <= 0:
            return float(bound)
    return None


def hot_keys_of(now: Cluster) -> list[tuple[float, str, str]]:
    """Return (share, key, node) of the hottest keys. Only the node with the largest share of a key counts."""
    found: dict[str, tuple[float, str, str]] = {}
    for entry in now["nodes"]:
        for key, share in entry["info"]["hot_keys"].items() if entry["info"] else ():
            found[key] = max(found.get(key, (0.0, key, "")), (share, key, entry["id"]))
    return sorted(found.values(), reverse=True)[:HOT_KEYS]


def _own_views(now: Cluster) -> Views | None:
    return next((entry["views"] for entry in now["nodes"] if entry["id"] == now["node"]), None)


def _has_died_lately(gossip: MemberGossip) -> bool:
    return gossip["state"] == "dead" and (gossip["since_s"] or 0) < DEATH_SHOWN_S


def _hot_key_text(text: str) -> str:
    key, space, database = text.partition(" ")
    return reprinted(key) + space + database


class NodeTable:
    """Holds the contents of the screen, and handles keystrokes."""

    def __init__(self) -> None:
        self.rows: list[NodeRow] = []
        self.names = MemberNames()
        self.summary = "asking ..."
        self.hot_keys = ""
        """The hottest keys. Each has its share of the work of the node that it burdens most."""
        self.misses: list[str] = []
        self.errors: list[Errors] = []
        self.slow: list[Slow] = []
        self.is_paused = False
        self._sorted_by = "node"
        self._is_reversed = False
        self._filter = ""
        self._is_typing = False

    def press(self, key: str) -> bool:
        """Act on a pressed key. Return False when the user quits."""
        if self._is_typing:
            if key in ENTER or key == ESCAPE:
                self._is_typing = False
                self._filter = "" if key == ESCAPE else self._filter
            else:
                self._filter = self._filter[:-1] if key in BACKSPACE else self._filter + key
        elif key == "/":
            self._is_typing, self._filter = True, ""
        elif key == " ":
            self.is_paused = not self.is_paused
        elif key in _BY_KEY:
            self._is_reversed = not self._is_reversed if self._sorted_by == _BY_KEY[key] else False
            self._sorted_by = _BY_KEY[key]
        return key != "q" or self._is_typing

    def take(self, now: Cluster, before: Cluster | None) -> None:
        """Replace the contents with a new response of `/debug/cluster`."""
        self.rows, self.errors, self.slow = rows_of(now, before), errors_of(now), slow_of(now)
        self.misses = miss_lines(now)
        views = _own_views(now)
        self.names = MemberNames.of_views(views)
        self.hot_keys = ", ".join(
            f"{_hot_key_text(key)} ({percent(share)} at {self.names.of(node)})" for share, key, node in hot_keys_of(now)
        )
        answered = [row for row in self.rows if not row.silence]
        requests_s = sum(row.requests_s or 0 for row in answered)
        missing = sum(row.copies_missing or 0 for row in answered)
        ring = f"{ring_summary(views['ring'])}; " if views else ""
        not_asked = f", {len(now['not_asked'])} not asked" if now["not_asked"] else ""
        members = views["members"] if views else []
        dead = [self.names.of(row["id"]) for row in members if _has_died_lately(row["gossip"])]
        died = f", {dead[0] if len(dead) == 1 else len(dead)} died" if dead else ""
        self.summary = (
            f"{len(answered)} of {len(self.rows)} nodes respond{not_asked}{died}; {ring}"
            f"{number(requests_s)} req/s, {number(missing)} slots to copy"
        )

    def shown(self) -> list[NodeRow]:
        """Return the rows that pass the filter, sorted. Rows without a value in that column come last."""
        column = COLUMNS[self._sorted_by]
        rows = [row for row in self.rows if self._filter in f"{row.node}\n{self.names.of(row.node)}\n{row.ring}"]
        known = [row for row in rows if getattr(row, self._sorted_by) not in (None, "")]
        known.sort(
            key=lambda row: self.names.of(row.node) if self._sorted_by == "node" else getattr(row, self._sorted_by),
            reverse=column.is_largest_first != self._is_reversed,
        )
        return known + [row for row in rows if getattr(row, self._sorted_by) in (None, "")]

    def lines(self, height: int, width: int = 80) -> Iterator[tuple[str, str]]:
        """Return as many lines as fit, each with its style."""
        yield self.summary[:width], "bold"
        state = f"filter: {self._filter}{'_' if self._is_typing else ''}" if self._filter or self._is_typing else HELP
        yield ("paused; " * self.is_paused + state)[:width], "dim"
        free = height - 5 - len(self.misses)
        lists = self.lists(max(free - len(self.shown()), min(2 * LIST_LINES_MIN, height // 3)))
        yield from self.node_lines(max(1, free - len(lists)), width)
        yield from ((line[:width], "") for line in self.remarks())
        yield from ((line[:width], style) for line, style in lists)

    def remarks(self) -> list[str]:
        """Return the lines about misses and hot keys."""
        return self.misses + ([printable(f"Hot keys: {self.hot_keys}")] if self.hot_keys else [])

    def node_lines(self, room: int, width: int) -> Iterator[tuple[str, str]]:
        """Return a heading and the rows of up to `room` nodes, each with its style."""
        name_width = min(NAME_WIDTH_MAX, max([ID_WIDTH, *(len(self.names.of(row.node)) for row in self.rows)]))
        columns = COLUMNS | {"node": COLUMNS["node"]._replace(width=name_width)}
        yield " ".join(_heading(field, column, self._sorted_by) for field, column in columns.items()), "reverse"
        rows = [row._replace(node=self.names.of(row.node)[-name_width:]) for row in self.shown()]  # Their ends differ.
        for row in rows[:room]:
            if row.silence:
                style = "yellow" if row.silence == "restarting" else "red"
                yield f"{row.node:<{name_width}} {self.names.within(row.silence)}"[:width], style
            else:
                yield " ".join(_cells(row, columns)), "yellow" if row.copies_missing or row.ring == "none" else ""
        if len(rows) > room:
            yield f"and {len(rows) - room} more", "dim"

    def lists(self, room: int) -> list[tuple[str, str]]:
        """Return the lines of errors and of slow requests. Each list has half of the room, or what the other leaves."""
        errors, slow = error_lines(self.errors), slow_lines(self.slow)
        errors = errors[: max(room // 2, room - len(slow))]
        return [(printable(" ".join(line.splitlines())), style) for line, style in errors + slow[: room - len(errors)]]


def _heading(field: str, column: Column, sorted_by: str) -> str:
    title = column.title.upper() if field == sorted_by else column.title
    return f"{title:<{column.width}}" if field == "node" else f"{title:>{column.width}}"


def _cells(row: NodeRow, columns: Mapping[str, Column]) -> Iterator[str]:
    for field, column in columns.items():
        value = getattr(row, field)
        text = "-" if value is None else column.write(value)[: column.width]
        yield f"{text:<{column.width}}" if field == "node" else f"{text:>{column.width}}"


@click.command()
@click.option(
    "--interval", "interval_s", callback=duration_s, default="2s", show_default=True, metavar="DURATION",
    help="Refresh interval.",
)  # fmt: skip
@click.option(
    "--show", type=AnyCaseChoice(["nodes", "errors", "slow"]),
    help="Print this table once: the nodes, refused and failed requests, or slow and large ones.",
)  # fmt: skip
@client_options
def top(interval_s: float, show: str | None, urls: list[str], timeout_s: float, output: str) -> None:
    """Show live request rates, latency, hits and memory per node, errors and slow requests. In a pipe, print once.

    Lag is how late a node's event loop runs, and grows when the node lacks CPU time. Misses, hot keys, errors and slow
    requests are those of the last minute. A slow request first waits for its turn, then runs, and then has its reply
    encoded; its phase says which of these took longest.
    """
    context = click.get_current_context()

    def look() -> Cluster:
        with context.scope(cleanup=False):  # It holds the client, and another thread does not inherit it.
            response = ask(urls, timeout_s, "GET", "/debug/cluster")
        fields = "node", "nodes", "now_unix_ms", "not_asked", "misses", "troubles", "slow"
        return cast("Cluster", document_of(response, *fields))

    first = look()
    names = MemberNames.of_views(_own_views(first))
    is_for_person = output == "table" and sys.stdout.isatty()  # The tables have more columns than a terminal can show.
    if show == "errors" and is_for_person:
        _print_lines(error_report(errors_of(first)))
    elif show == "slow" and is_for_person:
        _print_lines([line for line, _ in slow_lines(slow_of(first))] or ["no slow requests"])
    elif show == "errors":
        _print(Errors._fields, errors_of(first), output, names)
    elif show == "slow":
        _print(Slow._fields, slow_of(first), output, names)
    elif show is None and output == "table" and _has_terminal():
        _show_live(first, look, interval_s)
    else:
        time.sleep(interval_s)
        table = NodeTable()
        table.take(look(), first)
        if is_for_person:
            _print_lines([line for line, _ in table.node_lines(len(table.rows), sys.maxsize)])
        else:
            _print(NodeRow._fields, table.shown(), output, table.names)
        if show is None and output == "table":  # Programs expect one table on stdout.
            for line in table.remarks() + [line for line, _ in table.lists(2 * LIST_LINES_MIN)]:
                click.echo(line, err=True)


def _has_terminal() -> bool:
    """Tell whether the live view can run. Windows has no `termios`."""
    return sys.stdin.isatty() and sys.stdout.isatty() and find_spec("termios") is not None


def _print(fields: Sequence[str], rows: Sequence[Sequence[Any]], output: str, names: MemberNames) -> None:
    if output == "json":
        print_json([dict(zip(fields, row, strict=True)) for row in rows])
    else:
        names.print_table(fields, rows, fields.index("node"))


def _print_lines(lines: list[str]) -> None:
    for line in lines:
        click.echo(printable(" ".join(line.splitlines())))


def _show_live(first: Cluster, look: Callable[[], Cluster], interval_s: float) -> None:
    """Show the table until the user quits. A second thread waits for responses, so that keys act at once."""
    from rich.console import Console, Group  # noqa: PLC0415  # slow, and only needed for a terminal
    from rich.live import Live  # noqa: PLC0415
    from rich.text import Text  # noqa: PLC0415

    table, is_over = NodeTable(), threading.Event()
    table.take(first, None)

    def follow() -> None:
        before = first
        while not is_over.wait(interval_s):
            try:
                now = look()
            except CliError as error:
                table.summary = redact(f"no response: {error}")
                continue
            if not table.is_paused:
                table.take(now, before)
            before = now

    def drawn() -> Group:
        size = console.size
        return Group(
            *(Text(printable(line), style, no_wrap=True) for line, style in table.lines(size.height, size.width))
        )

    console = Console()
    threading.Thread(target=follow, daemon=True).start()
    with _keys_at_once(), Live(drawn(), console=console, screen=True, auto_refresh=False) as live:
        while table.press(_key()):
            live.update(drawn(), refresh=True)
    is_over.set()


@contextlib.contextmanager
def _keys_at_once() -> Iterator[None]:
    """Make the terminal deliver each key at once, without showing it."""
    import termios  # noqa: PLC0415  # missing on systems without terminals
    import tty  # noqa: PLC0415

    before = termios.tcgetattr(sys.stdin)
    try:
        tty.setcbreak(sys.stdin)
        yield
    finally:
        termios.tcsetattr(sys.stdin, termios.TCSADRAIN, before)


def _key() -> str:
    """Wait `KEY_WAIT_S` for a key, and return it. Empty: no key, or a key that sends several characters."""
    if not select.select([sys.stdin], [], [], KEY_WAIT_S)[0]:
        return ""
    pressed = os.read(sys.stdin.fileno(), 16).decode(errors="replace")
    return pressed if len(pressed) == 1 else ""
