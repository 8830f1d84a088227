"""Large collections, and the long work that they cause."""
