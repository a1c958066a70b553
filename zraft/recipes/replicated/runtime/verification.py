"""Tracks how far a replica's state is known to be the one that callers were told about."""

from __future__ import annotations

from zraft.recipes.replicated.machine.code import is_same_code


class Verification:
    """All attributes are positions in the log.

    Attributes:
        applied: The highest that has been applied here, also by a replica that was discarded since.
        acknowledged: The last entry whose outcomes went to callers in this process.
        changed: The last entry with a command or an upgrade.
        own_change: The last such entry that has this code's id.
        verified: Up to here the state is confirmed by a checkpoint or a checksum.
    """

    def __init__(self) -> None:
        self.applied = self.acknowledged = self.changed = self.own_change = self.verified = 0
        self._other_code: dict[bytes, int] = {}  # the last change by each other code id

    def restart(self, position: int) -> None:
        """Start from the checkpoint at this position."""
        self.changed = self.own_change = self.verified = position
        self._other_code = {}

    def record_change(self, position: int, code: bytes, own_code: bytes) -> None:
        self.changed = position
        if is_same_code(code, own_code):
            self.own_change = position
        else:
            self._other_code = self._other_code | {code: position}  # a copy, because other threads read it

    def verify(self, position: int, has_state: bool = True) -> None:
        """Record a match. Without the state, it holds only as far as this code has served callers from the same log."""
        if not has_state:
            position = min(position, max(self.own_change, self.acknowledged))
        self.verified = max(self.verified, position)

    @property
    def other_code(self) -> list[bytes]:
        """The ids of the other code that has made unverified changes."""
        return [code for code, position in self._other_code.items() if position > self.verified]

    @property
    def is_recorded(self) -> bool:
        """Whether a checksum or checkpoint covers all that was acknowledged here."""
        return self.acknowledged <= self.verified

    @property
    def is_witness(self) -> bool:
        """Whether there are unverified changes, and only other processes have acknowledged them."""
        return self.is_recorded and self.changed > self.verified

    @property
    def may_publish(self) -> bool:
        """A process that has only watched other code must not make its own state the official one."""
        return not self.is_recorded or not self.other_code
