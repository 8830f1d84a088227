"""The released classes, functions and constants that were renamed: today's module -> old name -> new name."""

RENAMED: dict[str, dict[str, str]] = {
}  # fmt: skip
