"""The rows of the table. Each module is a group that `make bench ONLY=...` selects by its name."""
