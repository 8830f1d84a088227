"""The counts behind `INFO commandstats` and `errorstats`. CONFIG RESETSTAT resets them, but not the metrics."""

from collections import Counter
from typing import Final

import structlog

from zephyr.api.resp.failures import FAULT
from zephyr.api.resp.reasons import (
    OWN_CODES,
    REJECTIONS,
    ROUTINE_CODES,
    ROUTINE_PROBES,
    code_of,
    reason_of,
)
from zephyr.api.resp.spec import CommandKind, CommandSpec
from zephyr.redis.replies import INTERNAL_ERROR, Error
from zephyr.system.clock import monotonic_s
from zephyr.telemetry.error_stats import UNKNOWN_COMMAND, ErrorStats, Sender

CODES_MAX: Final = 64
"""Once there are this many error codes, a further one that a script has made up counts as ERR."""

log: structlog.stdlib.BoundLogger = structlog.get_logger("zephyr")


class CommandCounts:
    """The counts of one command since the last reset."""

    def __init__(self, earlier: int = 0) -> None:
        self.earlier = earlier
        """The replies before that reset."""
        self.replies = 0
        self.rejected = 0
        self.failed = 0
        self.took_s = 0.0


class Statistics:
    """Counts the commands and errors of all Redis connections of a node."""

    def __init__(self, error_stats: ErrorStats) -> None:
        self.commands: dict[str, CommandCounts] = {}
        self.errors: dict[str, int] = {}
        """Error replies by their code."""
        self.at_reset: dict[str, int] = {}
        """Fields of INFO that are counted elsewhere -> their value at the last reset."""
        self.wrong_arities: Counter[str] = Counter()
        """By command, since the start."""
        self.input_bytes = self.output_bytes = 0
        """Since the start, without the overhead of TLS."""
        self.rejected_connections = 0
        """Those that `--connections-max` has refused since the start."""
        self._error_stats = error_stats

    def of(self, name: str) -> CommandCounts:
        """Return the counts of a command of the table, or of `unknown`."""
        counts = self.commands.get(name)
        if counts is None:
            counts = self.commands[name] = CommandCounts()
        return counts

    def count_error(self, sender: Sender, spec: CommandSpec, error: Error, count: int = 1) -> None:
        """Count the error of a command that exists. Its reply is counted separately."""
        reason = reason_of(error, is_script=spec.kind is CommandKind.SCRIPT)
        if reason == INTERNAL_ERROR and error is not FAULT:  # The exception stayed in a draft, perhaps at another node.
            log.error("request-failed", protocol="redis", command=spec.title, detail=error.text)
        if reason in REJECTIONS:
            self.of(spec.name).rejected += count
        else:
            self.of(spec.name).failed += count
        if self._count_code(error, count) not in ROUTINE_CODES:
            self._error_stats.count(sender, spec.title, reason, error.text, monotonic_s(), count=count)

    def count_nameless(self, sender: Sender, command: str, error: Error) -> None:
        """Count the error for data that was not read as a command."""
        self._count_code(error, 1)
        self._error_stats.count(sender, command, reason_of(error, is_script=False), error.text, monotonic_s())

    def count_unknown(self, sender: Sender, command: str, advice: str, *, is_public: bool) -> None:
        """Count an unknown command. Its error is not kept, because it quotes the arguments."""
        self.errors["ERR"] = self.errors.get("ERR", 0) + 1
        if command not in ROUTINE_PROBES:
            self._error_stats.count(sender, command, UNKNOWN_COMMAND, advice, monotonic_s(), is_public=is_public)

    def count_in_vain(self, sender: Sender, command: str, reason: str, advice: str) -> None:
        """Count a command that succeeds, but cannot have the effect that its client waits for."""
        self._error_stats.count(sender, command, reason, advice, monotonic_s())

    def _count_code(self, error: Error, count: int) -> str:
        code = code_of(error.text)
        if code not in self.errors and code not in OWN_CODES and len(self.errors) >= CODES_MAX:
            code = "ERR"
        self.errors[code] = self.errors.get(code, 0) + count
        return code

    def totals(self) -> dict[str, int]:
        """Return the replies to each command since the start."""
        return {name: counts.earlier + counts.replies for name, counts in self.commands.items()}

    def metric(self) -> dict[str, int]:
        """Return the totals as `zephyr_redis_commands` has them, where a command with a wrong arity is `unknown`."""
        totals = Counter(self.totals()) - self.wrong_arities
        return dict(totals + Counter({"unknown": self.wrong_arities.total()}))

    def reset(self, others: dict[str, int]) -> None:
        """Begin again at 0. `others` has the present values for `at_reset`."""
        self.commands = {name: CommandCounts(total) for name, total in self.totals().items()}
        self.errors, self.at_reset = {}, others
