"""What `zephyr copy` prints after a copy, a dry run or a comparison. Every key is counted, but only some are named."""

from abc import ABC, abstractmethod
from collections import Counter
from typing import TYPE_CHECKING, Generic, NamedTuple, TypeVar
from urllib.parse import quote

import click

from zephyr.cli.keys import readable, reprinted
from zephyr.cli.output import print_json, print_message, print_table, printable
from zephyr.config import SHORT_KEY_BYTES_MAX

if TYPE_CHECKING:
    from zephyr.cli.copying import KeyResult
    from zephyr.cli.copying.comparison import KeyComparison
    from zephyr.cli.copying.dry_run import CommandResult
    from zephyr.cli.copying.values import ListedKey

KEYS_SHOWN = 20
"""Limit of the keys that are named for each kind of difference, and for each reason."""
KEPT_KEYS_SHOWN = 5
REASONS_MAX = 30
"""Keys with further reasons are counted together."""
OTHER_REASONS = "other reasons"
LONG_KEY_BYTES_SHOWN = 64
"""How much is shown of a key that exceeds `SHORT_KEY_BYTES_MAX`."""

Result = TypeVar("Result")


class _Named(NamedTuple):
    database: int
    key: bytes
    detail: str

    @classmethod
    def of(cls, listed: ListedKey, detail: str = "") -> _Named:
        key = listed.key if len(listed.key) <= SHORT_KEY_BYTES_MAX else listed.key[:LONG_KEY_BYTES_SHOWN] + b"..."
        return cls(listed.database, key, detail)

    @property
    def encoded(self) -> str:
        return quote(self.key, safe="")

    def __str__(self) -> str:
        return (readable(self.key) or '""') + (f" of database {self.database}" if self.database else "")


class _Groups:
    """Keys by what is wrong with them: the count of each group, and its first keys."""

    def __init__(self, keys_shown: int) -> None:
        self.counts: Counter[str] = Counter()
        self.named: dict[str, list[_Named]] = {}
        self._keys_shown = keys_shown

    def add(self, group: str, listed: ListedKey, detail: str = "") -> None:
        group = group if group in self.named or len(self.named) < REASONS_MAX else OTHER_REASONS
        self.counts[group] += 1
        if self.counts[group] <= self._keys_shown:
            self.named.setdefault(group, []).append(_Named.of(listed, detail))

    def rows(self) -> list[tuple[str, _Named]]:
        return [(group, named) for group, keys in self.named.items() for named in keys]

    def examples(self, group: str) -> str:
        more = self.counts[group] - len(self.named[group])
        return ", ".join(map(str, self.named[group])) + (f" and {more:,} more" if more else "")


def _keys(count: int) -> str:
    return f"{count:,} {'key' if count == 1 else 'keys'}"


class KeysReport(ABC, Generic[Result]):
    """Accumulates the results for single keys, and prints them as progress and as a final report."""

    def __init__(self, *counted: str) -> None:
        self.counts = dict.fromkeys(counted, 0)

    def headline(self) -> str:
        """Return the first count, for a progress bar."""
        name, count = next(iter(self.counts.items()))
        return f"{count:,} {name}"

    @property
    @abstractmethod
    def is_clean(self) -> bool:
        """Whether the exit code is 0."""

    @abstractmethod
    def add(self, result: Result) -> None:
        """Count one key."""

    @abstractmethod
    def summary(self) -> str:
        """Return the counts as one line."""

    @abstractmethod
    def show(self, *, is_json: bool) -> None:
        """Print the final report."""


class CopyReport(KeysReport["KeyResult"]):
    """The report of a copy: how many keys were copied, kept, skipped or refused."""

    def __init__(self, *, target_wins: bool) -> None:
        super().__init__("copied", "kept", "gone", "failed", "skipped", "bytes")
        self._target_wins = target_wins
        self._skipped: Counter[str] = Counter()
        self._left_out: set[int] = set()
        self._kept = _Groups(KEPT_KEYS_SHOWN)

    @property
    def is_clean(self) -> bool:
        """Whether no key failed or was skipped, and each kept one is equal or may differ."""
        return not self.counts["failed"] and not self._skipped and (self._target_wins or not self._kept.counts)

    def add(self, result: KeyResult) -> None:
        """Count one key. A failure is printed at once."""
        self.counts[result.outcome] += 1
        self.counts["bytes"] += result.value_bytes
        if result.is_database_left_out:
            self._left_out.add(result.listed.database)
        if result.difference:
            self._kept.add(result.difference.outcome, result.listed, result.difference.detail)
        elif result.outcome == "skipped":
            self._skipped[str(result.reason)] += 1
        elif result.reason and self.counts["failed"] <= KEYS_SHOWN:
            print_message(f"could not copy {_Named.of(result.listed)}: {result.reason}")

    def summary(self) -> str:
        """Return the counts as one line."""
        text = (
            "{copied:,} copied ({bytes:,} bytes), {kept:,} already there, {gone:,} expired or deleted, "
            "{failed:,} failed"
        )
        return (f"{text}, {{skipped:,}} skipped" if self._skipped else text).format_map(self.counts)

    def show(self, *, is_json: bool) -> None:
        """Print the final report."""
        for reason, count in self._skipped.items():
            print_message(f"skipped {_keys(count)}: {reason}")
        different, unchecked = self._kept.counts["value"], self._kept.counts["unchecked"]
        lines = []
        if different:
            examples = self._kept.examples("value")
            lines.append(f"the target has a different value for {_keys(different)}, which it keeps: {examples}")
        if unchecked:
            reason = self._kept.named["unchecked"][0].detail
            lines.append(f"the target keeps {_keys(unchecked)} that could not be compared: {reason}")
        advice = "" if self._target_wins else "; add --overwrite if the source is right, or --keep if the target is"
        for line in lines:
            print_message(line + advice)
        if is_json:
            kept = {"kept_different": different, "kept_unchecked": unchecked}
            left = {"skipped_by_reason": self._skipped, "databases_left_out": sorted(self._left_out)}
            print_json({**self.counts, **kept, **left})
        else:
            click.echo(self.summary())


class DryRunReport(KeysReport["KeyResult"]):
    """The report of `--dry-run`: the keys and commands that the target does not support."""

    def __init__(self, commands: list[CommandResult], why_unchecked: str = "") -> None:
        """`why_unchecked` says why there are no `commands`."""
        super().__init__("supported", "unsupported", "gone", "bytes")
        self._commands, self._why_unchecked = commands, why_unchecked
        self._unsupported = _Groups(KEYS_SHOWN)

    @property
    def is_clean(self) -> bool:
        """Whether all keys and the application's commands are known to be supported."""
        return not (self.counts["unsupported"] or self._names("unsupported") or self._why_unchecked)

    def add(self, result: KeyResult) -> None:
        """Count one key."""
        self.counts[{"copied": "supported", "gone": "gone"}.get(result.outcome, "unsupported")] += 1
        self.counts["bytes"] += result.value_bytes
        if result.reason:
            self._unsupported.add(str(result.reason), result.listed)

    def summary(self) -> str:
        """Return the counts as one line."""
        keys = "keys: {supported:,} supported ({bytes:,} bytes), {unsupported:,} unsupported".format_map(self.counts)
        commands = f"{len(self._names('unsupported'))} unsupported, {len(self._names('limited'))} limited"
        return f"{keys}; commands: {'not checked' if self._why_unchecked else commands}"

    def show(self, *, is_json: bool) -> None:
        """Print the final report."""
        if self._why_unchecked:
            print_message(f"commands were not checked: {self._why_unchecked}")
        groups = self._unsupported
        if is_json:
            keys = [{"database": named.database, "key": named.encoded, "reason": why} for why, named in groups.rows()]
            commands = None if self._why_unchecked else [command._asdict() for command in self._commands]
            print_json({**self.counts, "unsupported_by_reason": groups.counts, "keys": keys, "commands": commands})
            return
        lines = []
        for reason, count in groups.counts.items():
            lines += [f"unsupported: {_keys(count)}: {reason}", f"  {groups.examples(reason)}"]
        for outcome in ("unsupported", "limited"):
            by_detail: dict[str, list[str]] = {}
            for name, calls, _, detail in (command for command in self._commands if command.outcome == outcome):
                by_detail.setdefault(detail, []).append(
                    f"{_typed(name)} ({calls:,} {'call' if calls == 1 else 'calls'})"
                )
            for detail, names in by_detail.items():
                lines += [f"{outcome}: {', '.join(names)}", *([f"  {detail}"] if detail else [])]
        if names := self._names("administrative"):
            lines.append(f"unsupported, but usually sent only by operators and tools: {', '.join(map(_typed, names))}")
        click.echo(printable("\n".join([*lines, f"{self.summary()}; nothing was written"])))

    def _names(self, outcome: str) -> list[str]:
        return [command.name for command in self._commands if command.outcome == outcome]


def _typed(command: str) -> str:
    return command.upper().replace("|", " ")


class VerifyReport(KeysReport["KeyComparison"]):
    """The report of `--verify`: the keys that differ between source and target."""

    def __init__(self) -> None:
        super().__init__("equal", "missing", "extra", "value", "expiry", "unchecked")
        self._differences = _Groups(KEYS_SHOWN)

    @property
    def is_clean(self) -> bool:
        """Whether all keys are known to be equal."""
        return not self._differences.counts

    def add(self, result: KeyComparison) -> None:
        """Count one key."""
        if result.outcome != "ignored":
            self.counts[result.outcome] += 1
            if result.outcome != "equal":
                self._differences.add(result.outcome, result.listed, result.detail)

    def summary(self) -> str:
        """Return the counts as one line."""
        text = (
            "{equal:,} equal, {missing:,} missing in the target, {extra:,} only in the target, "
            "{value:,} with a different value, {expiry:,} with a different expiry"
        )
        return (f"{text}, {{unchecked:,}} not compared" if self.counts["unchecked"] else text).format_map(self.counts)

    def show(self, *, is_json: bool) -> None:
        """Print the final report."""
        rows = self._differences.rows()
        if is_json:
            differences = [
                {"difference": kind, "database": named.database, "key": named.encoded, "detail": named.detail}
                for kind, named in rows
            ]
            print_json({**self.counts, "differences": differences})
            return
        if rows:
            cells = [(kind, named.database, reprinted(named.encoded), named.detail) for kind, named in rows]
            print_table(("difference", "database", "key", "detail"), cells)
        is_cut = len(rows) < self._differences.counts.total()
        click.echo(self.summary() + (f"; the first {KEYS_SHOWN} of each kind are listed" if is_cut else ""))
