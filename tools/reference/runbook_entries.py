"""The runbook's entries on findings, as a script of the `/debug` page."""

from __future__ import annotations

import json
import re

from zephyr.diagnosis.catalogue import KINDS

_SECTION = re.compile(r"\n### (.+)((?:\n(?!#).*)+)")
_ITEM = re.compile(r"^ *- (?:\*\*(\w+)\*\* )?(.+(?:\n +(?! |- ).+)*)", re.MULTILINE)
_LINK = re.compile(r"\[([^\]]+)\]\([^)]+\)")


def runbook_script(runbook: str) -> str:
    """Return the items of each entry that a finding names. Links become plain text, since the manual is not served."""
    anchors = {kind.alert.lower() or code for code, kind in KINDS.items()}
    lines = ["/** Written by `make reference` from docs/runbook.md. */", "", "export const RUNBOOK = {"]
    for title, section in _SECTION.findall(runbook):
        if (anchor := title.lower().replace(" ", "-")) in anchors:
            lines.append(f'  "{anchor}": [')
            for label, text in _ITEM.findall(section):
                if not label.startswith("Finding"):
                    words = _LINK.sub(r"\1", " ".join(text.split()))
                    lines.append(f"    {json.dumps([label, words])},")
            lines.append("  ],")
    return "\n".join([*lines, "};", ""])
