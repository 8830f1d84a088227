"""Measurements, each a ratio against a baseline that was taken in the same run.

    rows/       what is measured, with a module for each group of rows
    harness/    what the rows share; start with `registry`
    programs/   what they start as processes, in Python, Go and Lua

The other modules and `soak/` are commands, such as `python -m bench.calls`.
"""
