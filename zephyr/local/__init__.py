"""Clusters of child processes on this machine, for the demo, chaos runs, benchmarks and tests.

Start with `cluster`, which builds one from `process` (a node) and `etcd`.
"""
