"""Deterministic simulation testing: real nodes in virtual time, under random faults that one seed reproduces.

world       the virtual clock, network, kernels and etcd. Start with `world.simulator`, which runs nodes on them
clients     the applications that send requests
nemesis     faults, and planned changes
judges      the history of a run, and its checks; `loss_watch` follows which copies of a key exist
scenarios   the runs, each of which combines some of the above
operations  the search through all sequences of an operator's actions
"""
