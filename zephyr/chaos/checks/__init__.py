"""Histories of runs, and the consistency checkers that judge them, in the style of Jepsen.

Start with `history`. `checkers` judges reads and writes by their versions, and `values` judges the mixed workload by
its replies. `atomicity` and `search` are the linearizability checkers behind them.
"""
