"""How a command runs, from its place in a pipeline or a transaction to its reply and its metrics."""
