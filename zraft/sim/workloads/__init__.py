"""The simulated users of a cluster.

`clients` read, write and watch, helped by `accounts` and `leases`. `pipelined` clients check the order of their writes,
also of those with `large_results`. `coordination` runs the lock and queue recipes in `programs`, on a virtual-time
`event_loop`, and `replication` does so for a replicated `ledger`. `tenants` are restricted applications with quotas,
and `operators` change the membership.
"""
