"""Clusters of child processes on this machine, for the demo, chaos runs and tests."""
