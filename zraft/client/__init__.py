"""Clients of a zraft cluster.

One pure protocol core (no sockets, no clock, no threads) decides everything; two thin runners give it sockets and time.
A call passes these files, in this order:

1. `sync` and `aio`: `Client` and `AsyncClient`, which users hold. `operations` has what both can do, each method once.
   `attempt` is the same for `transact`, `watch` for watches. `endpoints` and `key` find the cluster and the user's key.
   `contention` makes conflicting callers take turns, and `waiting` suspends either a thread or a task.
2. `requests`, `txn`, `leases`, `pages`: what can be asked, as values that are checked before anything is sent;
   `values`: what is answered. `clock` is for leases, which go on ending while the computer sleeps.
   `durations` validates times, and `writes` implements `ttl=` and `fence=`.
3. `thread` (by `polling`) and `event_loop`: the runners, which hand requests to the core and frames to `sockets`.
   `survey` asks all nodes for their status. `connection_log` logs lost and regained connections.
4. `protocol`: everything between a request and its frames.
"""
