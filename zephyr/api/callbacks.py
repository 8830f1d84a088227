"""Callbacks for an optional observer, and for a closed connection, which must not keep a reference cycle."""


def do_nothing() -> None:
    """Ignore a notification."""


def never() -> bool:
    """Answer a question with no."""
    return False
