"""What the parts of a node, and nodes among each other, exchange: types, messages and their limits."""
