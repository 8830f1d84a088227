"""The runbook's longer entries on findings, as a script of the `/debug` page."""

import json
import re
from collections.abc import Iterator

from zephyr.diagnosis.catalogue import KINDS

_ENTRY = re.compile(r'^<a id="([\w-]+)"></a>\n\n### .+\n\n((?s:.*?))(?=^<a id=|^##+ |\Z)', re.MULTILINE)
_BLOCK = re.compile(
    r"^```\w*\n(?P<commands>(?s:.*?))\n```$|^- (?P<item>.+(?:\n +.+)*)|(?P<text>.+(?:\n.+)*)", re.MULTILINE
)
_LINK = re.compile(r"\[([^\]]+)\]\([^)]+\)")


def entries(runbook: str) -> dict[str, str]:
    """Return the text of each entry by its anchor. The first paragraph of an entry says what the reader sees."""
    return dict(_ENTRY.findall(runbook))


def runbook_script(runbook: str) -> str:
    """Return each entry that a finding names, without its first paragraph: the page shows the finding itself."""
    anchors = {kind.alert.lower() or code for code, kind in KINDS.items()}
    lines = ["/** Written by `make reference` from docs/runbook.md. */", "", "export const RUNBOOK = {"]
    for anchor, entry in entries(runbook).items():
        if anchor in anchors:
            blocks = _blocks(entry.partition("\n\n")[2])
            lines += [f'  "{anchor}": [', *(f"    {json.dumps(block)}," for block in blocks), "  ],"]
    return "\n".join([*lines, "};", ""])


def _blocks(markdown: str) -> Iterator[tuple[str, str]]:
    """Yield the kind and the content of each block. Links become plain text, since the manual is not served."""
    for block in _BLOCK.finditer(markdown):
        kind = str(block.lastgroup)
        words = _LINK.sub(r"\1", " ".join(block[kind].split())).replace("**", "")
        yield kind, block[kind] if kind == "commands" else words
