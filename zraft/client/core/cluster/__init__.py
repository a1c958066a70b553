"""Which cluster the client talks to.

`cluster_check` and `cluster_round` identify it, `discovery` finds its members, and `carry_over` handles pending calls
if another cluster replaces it.
"""
