"""Deliberate bugs that both directed and random runs must find."""

from zephyr.config import Settings

QUORUM = Settings.quorum


def one_is_a_quorum(settings, text, replicas):
    return 1 if text == "quorum" else QUORUM(settings, text, replicas)
