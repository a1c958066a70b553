"""Replicates a user's class: the store holds a log of calls, and each process applies it to its own replica.

`model` and `replica` are pure, and `layout` defines the keys. An `engine` runs three workers: the `appender` writes the
log, the `follower` applies it, and `checkpoints` trims it. `api` has the public classes.
"""
