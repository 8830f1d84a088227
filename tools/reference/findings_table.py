"""The table of docs/runbook.md, from the catalogue of findings and from the alerts that have no finding."""

import re
from collections.abc import Iterator
from typing import NamedTuple

import yaml

from tools.reference.markdown import with_flags_as_code
from tools.reference.runbook_entries import entries
from tools.reference.tables import with_table
from zephyr.diagnosis.catalogue import KINDS


class Row(NamedTuple):
    """A finding, or an alert that has none."""

    anchor: str
    headline: str
    names: tuple[str, ...]
    """Its code and its alert, as far as it has them."""
    next_step: str


def with_findings(runbook: str, rules: str) -> str:
    """Return the runbook with a current table. An anchor stands at its longer entry, or else at its first row."""
    longer, cells = entries(runbook), []
    placed = set(longer)
    for row in (*_findings(), *_alerts(rules)):
        headline = with_flags_as_code(row.headline)
        if row.anchor in longer:
            headline = f"[{headline}](#{row.anchor})"
        elif row.anchor not in placed:
            headline = f'<a id="{row.anchor}"></a>{headline}'
            placed.add(row.anchor)
        names = ", ".join(f"`{name}`" for name in row.names if name)
        cells.append([f"{headline} ({names})", with_flags_as_code(row.next_step)])
    return with_table(runbook, "What you see", cells)


def _findings() -> Iterator[Row]:
    for code, kind in KINDS.items():
        nodes = "n4 and n5" if code == "broken-link" else "n5"
        headline, step = (
            re.sub(r"\[(\w+)/\w+]", r"\1", text).format(nodes=nodes, id=nodes)
            for text in (kind.summary, kind.next_step)
        )
        yield Row(kind.alert.lower() or code, headline, (code, kind.alert), step)


def _alerts(rules: str) -> Iterator[Row]:
    for group in yaml.safe_load(rules)["groups"]:
        for rule in group["rules"]:
            if step := rule.get("annotations", {}).get("next_step"):
                yield Row(rule["alert"].lower(), rule["annotations"]["summary"], (rule["alert"],), step)
