"""The client protocol, without sockets, clocks or threads. Start with `core`, which explains how to drive it.

`outbox` packs calls into frames, `route` chooses their destination, `responses` handles what returns, and `failover`
retries what is lost. `call` has the attempts of a call, `link` the health of a connection, and `calls` ends calls.
`patience` lengthens the timers of a link whose node is busy.

`throttle` holds calls back under overload, as far as `pacer` says, and `throttles` has one for each class of calls.
`session` numbers writes, and `deferrals` retries those that it could not execute. `carry_over` handles pending calls if
the cluster is replaced, and `denials` holds them while credentials are rotated. `streams` and `position` run the
watches, `renewals` renews leases, and `validity` decides when one is lost. `removals` deletes the keys of released
locks after an outage. `request_types`, `changes` and `addresses` define what the core shares with its callers, and
`connection_log` logs failed, lost and regained connections. `responders` remembers which nodes have served the calls,
and `deferred` leaves the decoding of pages to their callers.
`spread` moves reads and watches from a crowded leader to the follower that `home` chooses.

The core also sends requests of its own: `cluster_check` and `cluster_round` identify the cluster, `discovery` finds its
members, and `term_check` fetches a second node's term so that a read takes a single round trip. `leader_probe` waits
for a new or a directly reachable leader, and `question` finds lost requests.

Left out on purpose:

- A read does not wait for the client's pending writes. The caller awaits a write that it wants to read.
- A write that has been sent cannot be withdrawn. Canceling it only stops its retries.
- No write is retried in a new session if it may have been applied in the old one. It raises `OutcomeUnknown`.
- A large request is never split, so one above the limit is refused.
"""
