"""The faults and the planned changes that a scenario applies to a cluster."""
