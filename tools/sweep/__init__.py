"""The sweep: every Redis command, with small values and at its limits, against four real nodes.

`shapes` declares the arguments of each command. `small` and `extremes` derive cases from that, and `limits` adds those
that no single argument reaches. `runner` sends each case in four forms, and `verdicts` judges the replies.
"""
