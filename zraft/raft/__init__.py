"""The Raft algorithm, without I/O, clocks or global randomness. Start reading at the `raft` module.

`node` holds the state common to all roles; `follower`, `election` and `leader` implement the roles. Names follow the
paper (Ongaro and Ousterhout 2014) and Ongaro's dissertation.

Where to find other mechanisms:

- Membership changes, which apply once logged, committed or not: `raft/reconfiguration.py`.
- Reads and watches on a follower: `raft/follower_reads.py`.
- Logging a new cluster's id and start time, its epoch: `raft/bootstrap.py`.
"""

from zraft.raft.interface import NOTHING, Annotator, Durable, Output, RaftRole, SavedSnapshot, Settings, Write
from zraft.raft.membership import Address, Membership
from zraft.raft.raft import Raft

__all__ = [
    "NOTHING",
    "Address",
    "Annotator",
    "Durable",
    "Membership",
    "Output",
    "Raft",
    "RaftRole",
    "SavedSnapshot",
    "Settings",
    "Write",
]
