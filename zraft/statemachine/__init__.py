"""The replicated state machine: keys with revisions, leases, and client sessions for exactly-once commands.

It is deterministic: the state depends only on the log. It does no I/O and uses neither clocks nor random numbers.

`zraft.protocol` defines and validates requests. The `*_handlers` modules and `txn_executor` execute them, staging any
changes in a `write_set`, which `machine` then commits to the `store`.

Where to find other mechanisms:

- Applying several entries together: `statemachine/set_groups.py`.
- Applying the end of a job without interpreting it: `statemachine/acknowledge_and_claim.py`.
- Quotas, which are enforced when an entry is applied: `statemachine/quota.py`, `statemachine/prefix_quotas.py`,
  `statemachine/leases.py`, `actors/consensus/quotas.py`.
- Scanning the usage of prefixes without a quota; `frontend`, which has the access list, adds who may write to each:
  `statemachine/usage.py`.
- Avoiding scans in transactions that write: `statemachine/range_bounds.py`, `statemachine/queue_index.py`.
- Matching changes to watches: `protocol/watch_index.py`.
- Watches that lag: `statemachine/key_blocks.py`, `actors/applier/watch_windows.py`, `statemachine/quiet_ranges.py`.
- Counting jobs: `statemachine/queue_census.py`, `actors/applier/queue_survey.py`.
"""
