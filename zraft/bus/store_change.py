"""The part of the supervisor that keeps actors stopped while log_writer changes the data directory under them."""

from __future__ import annotations

from zraft.messages import MarkDamaged, ReplaceStore

STOPPED_FOR = {MarkDamaged: ("consensus",), ReplaceStore: ("snapshot_writer", "applier", "consensus")}
"""The actors that must not run during each change, in the order in which they start again."""


class StoreChange:
    """A request for log_writer, which is sent once all of `actors` have stopped."""

    def __init__(self, request: MarkDamaged | ReplaceStore) -> None:
        self.request = request
        self.actors = STOPPED_FOR[type(request)]
        self.running = set(self.actors)
