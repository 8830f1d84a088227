"""Real nodes as processes, and the programs that run beside them."""
