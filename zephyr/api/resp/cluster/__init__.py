"""What Sentinel and cluster clients are told about the nodes."""
