"""`python -m zephyr.chaos.explore`."""

from zephyr.chaos.explore.run import main

if __name__ == "__main__":
    raise SystemExit(main())
