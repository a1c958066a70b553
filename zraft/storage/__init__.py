"""Durable storage for the write-ahead log and snapshots, independent of Raft and the network.

All I/O goes through an injected `Disk`, so that tests can crash at every disk operation and verify that no acknowledged
data is lost.

A data directory has these files. `volume` divides the volume between them, and derives the default quota.

- `meta`: format versions, and the node, store and cluster ids.
- `lock`: held by the running node.
- `*.wal`, `spare`: the log in segments of up to 16 MiB, and one preallocated segment (`storage/log/format.py`).
- `*.snapshot`: the two newest snapshots, named by their last index (`storage/snapshots/format.py`).
- `*.deletions`: an optional summary of the deletions that the history has dropped, with which watches resume after a
  restart (`statemachine/deletions.py`).
- `repair`, `damaged/`: the state of the last repair, and the files that it set aside (`storage/marker.py`).
- `recovery.unfinished/`: the new files while a recovery is in progress (`node/offline/replacement.py`).
- `before-recovery-N/`, `before-restore-N/`, `set-aside-N/`: the files that a recovery or restore replaced, or that an
  operator set aside.
- `force-new-cluster.used`: disables `--force-new-cluster`.

Where to find other mechanisms:

- Telling an unsynced tail from damage: `storage/log/scan.py`.
"""
