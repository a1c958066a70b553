"""Fault injection for running nodes: faulty disks and links, and the requests that control them.

A node with `chaos: true` accepts these CHAOS requests, and lists active faults under `faults` in its status:

    {"op": "kill-actor", "actor": NAME, "boundary": N}
    {"op": "stall-actor", "actor": NAME, "ms": N}
    {"op": "links", "rules": {PEER: {"in": RULE, "out": RULE}, ...}, "ms": N}
    {"op": "disk", "slow_ms": [min, max], "full": BOOL, "fail_sync": BOOL}
    {"op": "heal"}

- The first two act as `kill_actor` and `stall_actor` of `zraft.testing.Cluster` do.
- `links` and `disk` replace all earlier faults of their kind.
- A RULE is `{"drop": SHARE, "delay_ms": [min, max]}`. A share of 1 cuts the link, and each frame gets a random delay of
  up to 60,000 ms. The PEER `*` matches every peer without its own rule.
- With the optional `ms`, the node heals its links after that time, unless the rules have been replaced.
- The op `trace` is internal to `zraft-chaos trace`, and may change.
"""
