"""The protocol of a client: no sockets, no clock, no threads. Start at `core`, whose docstring says how it is run.

`outbox` makes frames of calls, `route` says to which node they go, `link` has what is known of a call and of a
connection, `calls` ends calls, `session` numbers writes. `carry_over` handles calls when the cluster is replaced.

What the core asks by itself: `cluster_check`, which cluster this is; `discovery`, who the members are; `term_check`, a
second node's term, to read in the time of one exchange.
"""
