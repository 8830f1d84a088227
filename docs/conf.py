"""How Sphinx makes a website of the documents: `make site`.

The documents are plain Markdown, and read well without Sphinx. The navigation follows from their own tables: the last
table of README.md, and the list of decisions.
"""

import re

from sphinx.application import Sphinx

project = "ZephyrCache"
copyright = "the authors of ZephyrCache"  # noqa: A001  # Sphinx wants this name
extensions = ["myst_parser", "sphinxcontrib.mermaid"]
root_doc = "README"
include_patterns = ["README.md", "CONTRIBUTING.md", "CHANGELOG.md", "SECURITY.md", "docs/**", "examples/*.md"]
exclude_patterns = [".venv", "build"]

html_theme = "furo"
html_title = project
html_copy_source = False
html_show_sphinx = False

myst_heading_anchors = 3
"""Anchors like GitHub's, so that links to sections work in both places. A missing one is a warning, and fails."""

myst_fence_as_directive = ["mermaid"]
mermaid_height = "auto"
mermaid_fullscreen = False

LINK = re.compile(r"\[([^]]+)]\(([\w./-]+)\.md\)")

POINTERS = ("docs/limits", "docs/misses", "docs/near-caches", "docs/redis-failover")
"""Earlier releases name these pages. They only lead to others, and are not in the navigation."""


def add_navigation(_app: Sphinx, document: str, source: list[str]) -> None:
    """Add the list of pages to the two documents that have one, where readers do not see it."""
    if document == "README":
        rows = re.findall(r"^\| ([^|]+) \| (\[.+) \|$", source[0].partition("\n## Documentation\n")[2], re.MULTILINE)
        for title, links in rows:
            pages = [f"{name} <{path}>" for name, path in LINK.findall(links)]
            source[0] += _tree(f":caption: {title.capitalize()}", *pages)
    elif document == "docs/internals/decisions/README":
        source[0] += _tree(*(path for _, path in LINK.findall(source[0])))
    elif document in POINTERS:
        source[0] = f"---\norphan: true\n---\n{source[0]}"


def keep_anchors(_app: Sphinx, _document: str, source: list[str]) -> None:
    """Turn each HTML anchor, which a Git host understands, into a target that Sphinx can check links against."""
    source[0] = re.sub(r'^<a id="([\w-]+)"></a>$', r"(\1)=", source[0], flags=re.MULTILINE)


def _tree(*lines: str) -> str:
    return "\n".join(["", "", "```{toctree}", ":hidden:", *lines, "```", ""])


def setup(app: Sphinx) -> None:
    """Connect to Sphinx."""
    app.connect("source-read", add_navigation)
    app.connect("source-read", keep_anchors)
