"""Prints the findings of a node's diagnosis. Nodes of older releases have none."""

from __future__ import annotations

from collections.abc import Container, Mapping
from typing import TYPE_CHECKING, Any

import click

from zephyr.cli.output import printable

if TYPE_CHECKING:
    from zephyr.documents.cluster import Finding


def warnings_of(document: Mapping[str, Any]) -> list[Finding]:
    """Return the current findings that are more than information."""
    return [found for found in document.get("findings", ()) if not found["past"] and found["severity"] != "info"]


def print_finding(found: Finding, *, told: Container[str] = ()) -> None:
    """Print a finding to stderr, because scripts read stdout. Leave out the evidence that is `told` elsewhere."""
    click.echo(printable(f"{found['severity']}: {found['summary']} [{found['code']}]"), err=True)
    evidence = (sentence for sentence in found["evidence"] if sentence.removesuffix(".") not in told)
    for line in (*evidence, found["impact"], f"Next: {found['next_step']}", f"See docs/runbook.md#{found['runbook']}"):
        click.echo(f"  {printable(line)}", err=True)
