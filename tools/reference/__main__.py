"""Write docs/settings.md and some tables of other pages from the code: `make reference`."""

from __future__ import annotations

from pathlib import Path

from tools.reference.command_rows import with_cli_rows
from tools.reference.memory_rows import with_memory_rows
from tools.reference.redis_rows import with_command_rows
from tools.reference.settings_page import settings_page

ROOT = Path(__file__).resolve().parents[2]


def generated() -> dict[str, str]:
    """Return the text of each page, by its path in the repository."""
    return {
        "docs/settings.md": settings_page(),
        "docs/cli.md": with_cli_rows((ROOT / "docs/cli.md").read_text()),
        "docs/memory.md": with_memory_rows((ROOT / "docs/memory.md").read_text()),
        "docs/redis-reference.md": with_command_rows((ROOT / "docs/redis-reference.md").read_text()),
    }


def main() -> None:
    """Write them all."""
    for path, text in generated().items():
        (ROOT / path).write_text(text)


if __name__ == "__main__":
    main()
