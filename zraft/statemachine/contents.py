"""What the state machine holds of keys and leases, as commands and queries read it."""

from __future__ import annotations

from sortedcontainers import SortedList

from zraft.statemachine.leases import Leases


class Contents:
    """All keys with their records, and all leases.

    - `revision`: starts at 0 and grows with every command that changes a key;
    - `level`: the feature level, which says which commands are valid;
    - `last_id`: the latest session or lease id, counted from the history's epoch; 0 in a history without an epoch,
      where ids follow from the log index;
    - `oldest`: the oldest revision that may be read. It follows from the log alone, while the history of a node may not
      reach so far back.
    """

    def __init__(self) -> None:
        self.revision = 0
        self.level = 1
        self.last_id = 0
        self.oldest = 0
        # Not one sorted dictionary: giving a present key another value is the common case, and must not cost more
        # than it does in a plain dictionary.
        self.records: dict[bytes, bytes] = {}  # see `zraft.statemachine.record`
        self.order: SortedList[bytes] = SortedList()
        self.leases = Leases()
