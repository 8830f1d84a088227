"""The entry point of the `zephyr` command and of `python -m zephyr`."""

import sys

from zephyr.system import signals


def main() -> int:
    """Run the command of `sys.argv`, and return its exit code."""
    if sys.argv[1:2] == ["node"]:
        signals.begin_start()
    from zephyr import cli  # noqa: PLC0415  # slow, so the signal handlers come first

    return cli.main()


if __name__ == "__main__":
    sys.exit(main())
