"""Fault injection. Start with `schedule`, which decides when each fault begins and ends.

Without a profile, `draw_options` in `zraft/sim/options.py` selects the faults of a run by its seed:

- Actors are killed at any step, even during a restart, or stall. Their threads crash.
- Machines crash, stop, pause or lose power, which keeps or loses each unsynced sector independently. Clocks run at 0.8
  to 1.25 times normal speed.
- Links are slow, or cut in one or both directions. Frames are lost, duplicated, reordered, or held until the link
  heals. Some runs split even small messages into parts.
- Clients may be unable to reach the leader, so that another node forwards their requests. This happens in half of the
  seeds.
- Disks are slow, stalled, full or wiped. Syncs fail. Files are corrupted, truncated or deleted, even on a majority.
  About one seed in seven writes large values to volumes of a limited size, which other files can fill. All sizes in
  bytes are then scaled down (`zraft/sim/limits/scaling.py`).
- Members are added, removed, promoted and replaced at any time, even concurrently and while the leader fails.
- Snapshots are interrupted while being taken, sent, stored or loaded.
"""
