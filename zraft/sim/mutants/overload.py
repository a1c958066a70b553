"""Deliberate bugs in overload control."""

from __future__ import annotations

from typing import Any

from zraft.raft.applying import ApplyQueue
from zraft.sim.mutants.mutant import instead_of, mutant


@mutant("evicts-only-applied", "a-quorum-serves")
@instead_of(ApplyQueue, "make_room")
def _evicts_only_applied(original: Any, self: ApplyQueue, commit_index: int, is_leader: bool) -> None:
    """A full tail stays full until its entries are reported as applied."""
