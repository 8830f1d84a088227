"""The client side of a node: `http`, `resp` and `admin`, on one listener, connection and command layer."""
