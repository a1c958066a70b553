"""Tracks how far a replica's state is known to be the one that callers were told about."""

from __future__ import annotations

from zraft.recipes.replicated.code import is_comparable


class Evidence:
    """Positions in the log, as one process has seen them.

    Attributes:
        applied: The highest that has been applied here, also by a replica that was discarded since.
        acknowledged: The last entry whose outcomes went to callers in this process.
        verified: Up to here the state is confirmed by a checkpoint or a checksum.
        foreign: The last entry whose caller ran other code, or another version of Python.
        edited: The last entry whose caller is known to have run other code.
    """

    def __init__(self) -> None:
        self.applied = self.acknowledged = 0
        self.verified = self.foreign = self.edited = 0

    def restart(self, position: int) -> None:
        """Start from the checkpoint at this position."""
        self.verified, self.foreign, self.edited = position, 0, 0

    def record(self, position: int, code: bytes, own_code: bytes) -> None:
        self.applied = max(self.applied, position)
        if code and code != own_code:
            self.foreign = position
            if is_comparable(code):
                self.edited = position

    def verify(self, position: int) -> None:
        self.verified = max(self.verified, position)

    @property
    def is_confirmed(self) -> bool:
        """Whether all entries since the last verification came from the same code."""
        return self.foreign <= self.verified

    @property
    def is_recorded(self) -> bool:
        """Whether a checksum or checkpoint covers all that was acknowledged here."""
        return self.acknowledged <= self.verified

    @property
    def is_bystander(self) -> bool:
        """Whether a disagreement can only concern the commands of other processes."""
        return not self.acknowledged or (self.is_recorded and not self.is_confirmed)

    @property
    def may_publish(self) -> bool:
        """A process that has only watched other code must not make its own state the official one."""
        return self.is_confirmed or not self.is_recorded
