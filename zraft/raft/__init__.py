"""The Raft algorithm, without I/O, clocks or global randomness. Start reading at the `raft` module.

`node` holds the state common to all roles; `follower`, `election` and `leader` implement the roles. Names follow the
paper (Ongaro and Ousterhout 2014) and Ongaro's dissertation.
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
