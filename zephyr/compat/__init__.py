"""Names of earlier releases that still work."""
