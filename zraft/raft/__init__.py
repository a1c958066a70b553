"""The Raft algorithm, pure: no sockets, files, clocks or global randomness. `raft` says how it is used and comes first.

`node` has the state of every role; `follower`, `election` and `leader` have the rules for each. Names are those of the
paper (Ongaro and Ousterhout 2014) and of Ongaro's dissertation.
"""

from zraft.raft.interface import NOTHING, Durable, Output, Role, SavedSnapshot, Settings, Write
from zraft.raft.membership import Address, Membership
from zraft.raft.raft import Raft

__all__ = [
    "NOTHING",
    "Address",
    "Durable",
    "Membership",
    "Output",
    "Raft",
    "Role",
    "SavedSnapshot",
    "Settings",
    "Write",
]
