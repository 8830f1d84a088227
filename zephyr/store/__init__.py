"""The entries of one node by slot, with their versions, expiries and memory limits."""
