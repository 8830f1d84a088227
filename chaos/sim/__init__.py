"""The simulator: real nodes in virtual time, and their random scenarios."""
