"""Replicates a user's class: the store holds a log of calls, and each process applies it to its own replica.

- The user's class, without I/O: `model` runs it, with the help of `annotations`, `classes`, `values`, `state`,
  `migration`, `outcome` and `code`. `replica` applies the log to it.
- The store: `layout` defines the keys, and `loading` reads them. `transfer` dumps and loads a whole object.
- A running replica: the `follower` applies the log, the `appender` writes it, and `checkpoints` trims it. `lifecycle`
  opens and reloads it, and confirms that its code is right. `failures` decides what becomes of a call that could not be
  applied. The `engine` ties them together, and runs them in `workers`.

`api` has the public classes.
"""
