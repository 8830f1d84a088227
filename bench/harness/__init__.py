"""What the rows share: their registry, the servers and their loads, the comparison in rounds, and the report."""
