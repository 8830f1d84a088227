"""What clients have experienced at this node, as fields of `/info`: their errors, and their slow requests."""

from __future__ import annotations

from typing import Any

from zephyr.api.http.targets import key_text
from zephyr.protocol.keys import key_database, key_name
from zephyr.telemetry.slow_log import SlowLog, SlowRequest
from zephyr.telemetry.troubles import Sender, Trouble, Troubles

SLOW_SHOWN_S = 300.0
"""Older entries are only in SLOWLOG."""
SLOWEST_MAX, LARGEST_MAX = 8, 4
"""The largest requests have places of their own, because most of them are not among the slowest."""
HIDDEN_COMMAND = "(unknown)"


def experience(troubles: Troubles, slow_log: SlowLog, now_s: float) -> dict[str, Any]:
    """Return the fields."""
    rows = [_trouble(row, now_s) for row in troubles.rows()]
    return {
        "errors": sum(row["count"] for row in rows),
        "errors_recent": sum(row["recent"] for row in rows),
        "troubles": sorted(rows, key=lambda row: (-row["recent"], row["age_s"])),
        "slow": _slow(slow_log, now_s),
    }


def without_clients_text(info: dict[str, Any]) -> dict[str, Any]:
    """Return the two lists without keys, and without any text that could hold a key or a value."""
    return {
        "troubles": [
            {**row, "command": row["command"] if row["is_public"] else HIDDEN_COMMAND, "detail": ""}
            for row in info.get("troubles", ())
        ],
        "slow": [{**row, "key": None} for row in info.get("slow", ())],
    }


def _trouble(row: Trouble, now_s: float) -> dict[str, Any]:
    return {
        **_sent(row.sender, row.command),
        "reason": row.reason,
        "count": row.count,
        "recent": row.recent(now_s),
        "age_s": round(now_s - row.last_s, 3),
        "detail": "".join(item if item.isprintable() else ascii(item)[1:-1] for item in row.detail),
        "is_public": row.is_public,
    }


def _slow(slow_log: SlowLog, now_s: float) -> list[dict[str, Any]]:
    """Return one row for each command and key, so that one that repeats hides no other."""
    alike: dict[object, list[SlowRequest]] = {}
    for entry in slow_log.entries:
        if now_s - entry.ended_s <= SLOW_SHOWN_S:
            alike.setdefault((entry.command, entry.key), []).append(entry)
    rows = [_slow_row(entries, slow_log.size_bytes, now_s) for entries in alike.values()]
    rows.sort(key=lambda row: -row["took_s"])
    large = [row for row in rows[SLOWEST_MAX:] if row["is_large"]]
    largest = sorted(large, key=lambda row: -row["request_bytes"] - row["reply_bytes"])[:LARGEST_MAX]
    return rows[:SLOWEST_MAX] + sorted(largest, key=lambda row: -row["took_s"])


def _slow_row(entries: list[SlowRequest], large_bytes: int, now_s: float) -> dict[str, Any]:
    """Describe the slowest entry, of the large ones if there are any."""

    def is_large(entry: SlowRequest) -> bool:
        return entry.request_bytes + entry.reply_bytes >= large_bytes

    entry = max(entries, key=lambda entry: (is_large(entry), entry.took_s))
    return {
        **_sent(entry.sender, entry.command),
        "key": None if entry.key is None else key_text(key_name(entry.key)),
        "database": 0 if entry.key is None else key_database(entry.key),
        "count": len(entries),
        "age_s": round(now_s - entries[-1].ended_s, 3),
        **{name: round(getattr(entry, name), 6) for name in ("took_s", "wait_s", "run_s", "reply_s")},
        "request_bytes": entry.request_bytes,
        "reply_bytes": entry.reply_bytes,
        "is_large": is_large(entry),
    }


def _sent(sender: Sender, command: str) -> dict[str, str]:
    return {"protocol": sender.protocol, "command": command, "client": sender.address, "client_name": sender.name}
