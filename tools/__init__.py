"""Programs for developing ZephyrCache. They are not installed."""
