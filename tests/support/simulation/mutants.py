"""Deliberate bugs that both directed and random runs must find."""

from zephyr.config import Settings
from zephyr.replication.repair.saved_pages import SavedPages

QUORUM = Settings.quorum
TAKE_NEXT = SavedPages.take_next


def one_is_a_quorum(settings, text, replicas):
    return 1 if text == "quorum" else QUORUM(settings, text, replicas)


def loses_the_page(pages):
    TAKE_NEXT(pages)
    return []
