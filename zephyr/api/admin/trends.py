"""Health notices for the alerts on counts of requests or events. `zephyr.telemetry.causes` covers alerts on states.

The thresholds are those of deploy/monitoring/rules.yml. Only the whole cluster shows a lack of memory, so that is left
to `zephyr.diagnosis.memory`. The module is pure.
"""

from collections import Counter
from collections.abc import Iterable, Iterator
from datetime import UTC, datetime

from zephyr.api.admin.history import MINUTE_STEPS
from zephyr.documents.info import LoadStep
from zephyr.documents.notices import notice
from zephyr.protocol.model import FlushMark, TimelineEntry
from zephyr.store.record import version_unix_ms

SLOW_S = 0.1
SLOW_SHARE = 0.01
SLOW_COUNT = 10
SUSPICIONS = 10
RESTARTS = 3
FLUSH_SHOWN_MS = 3_600_000


def of_load(steps: Iterable[LoadStep]) -> Iterator[str]:
    """Yield a notice if many requests in the last minute of a node's history were slow."""
    minute = list(steps)[-MINUTE_STEPS:]
    durations = sum((Counter(step["durations"]) for step in minute), Counter[str]())
    slow = sum(count for bound, count in durations.items() if float(bound) > SLOW_S)
    if slow > max(SLOW_COUNT, SLOW_SHARE * durations.total()):
        share = slow / durations.total()
        text = f"{share:.0%} of its requests in the last minute took over {SLOW_S * 1000:.0f} ms; see zephyr top"
        yield notice("busy", text)


def of_events(timeline: Iterable[TimelineEntry], unix_ms: int) -> Iterator[str]:
    """Name members that are often suspected or restart often. They may be unable to report that themselves."""
    suspicions, restarts = Counter[str](), Counter[str]()
    for entry in timeline:
        age_ms = unix_ms - entry.at_unix_ms
        if entry.kind == "member-suspected" and age_ms < 1_800_000:
            suspicions[entry.member] += 1
        elif entry.kind == "member-alive" and "restarted" in entry.facts and age_ms < 3_600_000:
            restarts[entry.member] += 1
    for member in (member for member, count in suspicions.items() if count > SUSPICIONS):
        text = f"saw {member} suspected more than {SUSPICIONS} times in the last 30 minutes"
        yield notice("member-flapped", text, member)
    for member in (member for member, count in restarts.items() if count > RESTARTS):
        text = f"saw {member} restart, or return from a long pause, more than {RESTARTS} times in the last hour"
        yield notice("member-flapped", text, member)


def of_flushes(marks: Iterable[FlushMark], unix_ms: int) -> Iterator[str]:
    """Yield a notice for each whole database that was flushed in the last hour, because that is as bad as a loss."""
    for mark in marks:
        flushed_ms = version_unix_ms(mark.version)
        if not mark.prefix and unix_ms - flushed_ms < FLUSH_SHOWN_MS:
            at = datetime.fromtimestamp(flushed_ms // 1000, UTC)
            yield notice("database-flushed", f"{mark.text()} at {at:%H:%M:%S} UTC")
