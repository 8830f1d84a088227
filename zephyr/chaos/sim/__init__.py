"""Deterministic simulation testing: real nodes in virtual time, under random faults that one seed reproduces.

Start with `simulator`, which runs nodes on `network` and `etcd_model`. The `*_scenarios` modules combine clients,
faults and checks into runs.
"""
