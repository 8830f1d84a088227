"""Clusters of child processes on this machine, for the demo, chaos runs and tests.

Start with `demo`, which builds a cluster from `process` (a node) and `etcd`.
"""
