"""Commands of the CLI, run in this process."""
