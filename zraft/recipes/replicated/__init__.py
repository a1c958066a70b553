"""Replicates a user's class: the store holds a log of calls, and each process applies it to its own replica.

- `machine` runs the user's class, without the store. Its `replica` applies log entries to a `model` of the class.
- `store` has the keys: `layout` defines them, `loading` reads them, and `transfer` dumps and loads a whole object.
- `runtime` is a running replica, which the `engine` ties together. The `log_reader` applies the log, the `appender`
  writes it, `checksums` records its effect, and `checkpoints` trims it. `lifecycle` opens and reloads the replica,
  `confirmation` decides whether it may serve, and `failures` what becomes of a call that could not be applied.

Each of them imports only from those before it. `api` has the public classes. `runtime.verification` describes how
replicas detect changed code.

Left out on purpose:

- Results are not compared. Only the caller sees one, so a command that returns the time goes unnoticed outside `check`.
- Nothing enforces determinism. A mistake is found afterwards, by the next checksum.
- A checkpoint is never incremental, and pauses every replica. That limits the state to a few MiB.
- A replica that has diverged does not adopt another's state, because that could hide which one callers were told.
"""
