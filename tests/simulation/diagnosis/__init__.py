"""What the cluster says about its faults, its lost data and its misses."""
