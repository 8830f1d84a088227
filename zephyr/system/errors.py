"""Texts for errors of the operating system."""

import os


def error_name(error: Exception) -> str:
    """Return the operating system's text for an error, if it has one."""
    number = getattr(error, "errno", None)
    if isinstance(number, int) and number > 0:
        return os.strerror(number)
    return str(error.args[-1]) if error.args else type(error).__name__
