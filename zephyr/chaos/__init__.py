"""Fault testing of ZephyrCache: deterministic simulation, model checking, and fault injection into real clusters.

Start with `sim`, the simulator, whose commands are `simulate` and `operate`. `explore` is the model checker.
`fault_scenarios` injects faults through `drivers`, while `live` loads and observes the cluster. `mixed` generates a
workload, and `checks` judges the recorded histories.
"""
