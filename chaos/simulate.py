"""Keeps `python -m chaos.simulate` working in a checkout. The simulator is `zephyr.chaos.simulate`."""

import sys

from zephyr.chaos.simulate import main

if __name__ == "__main__":
    sys.exit(main())
