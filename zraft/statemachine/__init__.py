"""The replicated state machine: keys with revisions, leases, and client sessions for exactly-once commands.

It is deterministic: the state depends only on the log. It does no I/O and uses neither clocks nor random numbers.

`zraft.protocol` defines and validates requests. The `*_handlers` modules and `txn_executor` execute them, staging any
changes in a `write_set`, which `machine` then commits to the `store`.
"""
