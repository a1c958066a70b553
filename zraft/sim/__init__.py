"""A deterministic simulator that runs whole clusters of production actors in one thread, in virtual time.

Start with `cluster`, which assembles a run, and `runner`, which executes a seed and checks the result.

- Setup: `options` are derived from the seed, and `shared` holds the state that all components use.
- Workload: `clients` read, write and watch, helped by `accounts` and `leases`. `coordination` runs the lock and
  queue recipes in `programs`, on a virtual-time `event_loop`. `replication` does so for a replicated `ledger`.
  `tenants` are restricted applications with quotas.
- Fault injection: `faults`, `link_faults` and `member_faults`.
- Checks: `invariants`, with `configurations`, `availability`, `durable`, `reference` and its `quota_model`.
- Self-tests: `mutants` are deliberate bugs that the checks must detect. `naive` shows how replication without Raft
  loses a write.

Nothing here imports ZeroMQ, starts a thread or reads a clock. Time is an integer count of microseconds.
"""
