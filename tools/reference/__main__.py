"""Write the reference pages, some tables of other pages, and the page's copy of the runbook: `make reference`."""

from pathlib import Path

from tools.reference.cli_page import cli_page
from tools.reference.findings_table import with_findings
from tools.reference.http_page import http_page
from tools.reference.memory_rows import with_memory_rows
from tools.reference.python_page import python_page
from tools.reference.redis_rows import with_command_rows
from tools.reference.runbook_entries import runbook_script
from tools.reference.settings_page import settings_page

ROOT = Path(__file__).resolve().parents[2]


def generated() -> dict[str, str]:
    """Return the text of each page, by its path in the repository."""
    runbook = (ROOT / "docs/runbook.md").read_text()
    return {
        "docs/settings.md": settings_page(),
        "docs/cli.md": cli_page(),
        "docs/http-reference.md": http_page(),
        "docs/python-reference.md": python_page(),
        "docs/runbook.md": with_findings(runbook, (ROOT / "deploy/monitoring/rules.yml").read_text()),
        "docs/internals/memory.md": with_memory_rows((ROOT / "docs/internals/memory.md").read_text()),
        "docs/redis-reference.md": with_command_rows((ROOT / "docs/redis-reference.md").read_text()),
        "zephyr/api/admin/page/runbook.js": runbook_script(runbook),
    }


def main() -> None:
    """Write them all."""
    for path, text in generated().items():
        (ROOT / path).write_text(text)


if __name__ == "__main__":
    main()
