"""Each address of the manual that a release prints, or has put into a file that users copy, still exists."""

import pytest

from tests.support.manual import ROOT, anchors

ADDRESSES = {
    "cli": "",
    "deployment": "behind-a-path-prefix",
    "guarantees": "",
    "http-reference": "change-streams",
    "internals/exceptions": """
        1-write-survival 3-last-write-wins 4-read-your-writes-and-monotonic-reads 5-no-resurrection 7-complete-flushes
        9-one-order-for-each-key 10-saved-restarts 11-fresh-near-caches 13-fresh-copies-in-python
        a-client-that-gives-up-during-bulk-work a-clock-that-no-peer-checks other-cases-without-protection
    """,
    "kubernetes": "",
    "limits": """
        a-new-cluster-beside-a-stopped-one after-an-unknown-outcome split-brain when-memory-is-full
        when-most-nodes-die-during-a-pause
    """,
    "metrics": "",
    "misses": "",
    "near-caches": "",
    "python": "locks testing tracing-and-counting",
    "python-reference": "",
    "redis": "failover",
    "redis-failover": "",
    "runbook": """
        findings broken-link cannot-save hot-key many-handshakes members-awaited node-drained node-exited node-notice
        node-silent node-stopped node-too-small nodes-down not-ready peer-refuses security-unfinished seeds-unanswered
        setting-unusable settings-differ started-empty state-file stranger-refused tcp-blocked udp-blocked
        upgrade-unfinished value-too-large wrong-address zephyrboundnear zephyrcertificateexpires zephyrclockskew
        zephyrcopiesmissing zephyrdatalost zephyrdescriptorsnear zephyrerrors zephyretcdaway zephyretcdreadonly
        zephyrlooplags zephyrmemberaway zephyrmemberflaps zephyrmemoryfartoosmall zephyrmemorylimitnear
        zephyrnobodyanswers zephyrnoderestarts zephyrpartition zephyrrequestsrefused zephyrringsdiffer
        zephyrsecretfileunusable zephyrslow zephyrstatefolderunusable zephyrtoofewnodes zephyrviewsdisagree
        zone-too-small
    """,
    "security": "",
    "settings": "",
    "sizing": "",
    "stability": "",
    "tutorial": "",
    "web-application": "django",
}
"""The sections of each page."""


@pytest.mark.parametrize("page", ADDRESSES)
def test_a_page_that_releases_name_has_their_anchors(page):
    assert not set(ADDRESSES[page].split()) - anchors(ROOT / f"docs/{page}.md")
