"""The client protocol, without sockets, clocks or threads. Start with `core`, which explains how to drive it.

Every call passes through `calls` and `routing`, and `overload` can hold it back. `cluster` identifies the cluster, and
`reads`, `watches` and `leases` add what those need. `request_types`, `changes` and `addresses` define what the core
shares with its callers.

Left out on purpose:

- A read does not wait for the client's pending writes. The caller awaits a write that it wants to read.
- A write that has been sent cannot be withdrawn. Canceling it only stops its retries.
- No write is retried in a new session if it may have been applied in the old one. It raises `OutcomeUnknown`.
- A large request is never split, so one above the limit is refused.
"""
