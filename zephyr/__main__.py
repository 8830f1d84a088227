"""The entry point of the `zephyr` command and of `python -m zephyr`."""

import gc
import sys


def main() -> int:
    """Run the command of `sys.argv`, and return its exit code."""
    if sys.argv[1:2] in (["node"], ["dev"]):
        from zephyr.system import signals  # noqa: PLC0415  # the other commands also run without POSIX signals

        signals.begin_start()
    gc.disable()  # Imported objects live to the end. Not traversing them shortens both the start and the exit.
    from zephyr import cli  # noqa: PLC0415  # slow, so the signal handlers come first

    gc.freeze()
    gc.enable()
    return cli.main()


if __name__ == "__main__":
    sys.exit(main())
