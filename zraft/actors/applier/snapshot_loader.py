"""Loads the newest snapshot into the applier, and frees the states that are replaced."""

from __future__ import annotations

from typing import NamedTuple

from zraft.actors.applier.state_transfer import Loading
from zraft.bus.actor import Context
from zraft.errors import NodeMustStop, impossible
from zraft.messages import SnapshotRead
from zraft.statemachine.machine import StateMachine
from zraft.statemachine.snapshot_decoder import Restoring, SnapshotError
from zraft.storage.snapshots.format import SnapshotHeader

DISCARD_KEYS = 500
"""Of a replaced state, freed at a time. To free a large one at once would hold the GIL and block all actors."""


class Loaded(NamedTuple):
    """A state from a snapshot file of `size` bytes. `began_ms`: when it was asked for. `free_bytes`: on the disk."""

    machine: StateMachine
    header: SnapshotHeader
    size: int
    began_ms: int
    free_bytes: int


class SnapshotLoader:
    """`loading`: the snapshot that is being loaded; None: the applier's state is complete."""

    def __init__(self, context: Context, history_bytes: int | None) -> None:
        self.context = context
        self.history_bytes = history_bytes
        self.loading: Loading | None = None
        self.discarded: list[StateMachine | Restoring] = []

    def begin(self) -> None:
        """Load the newest snapshot, instead of any that is being loaded."""
        if self.loading is not None:
            self.discarded.append(self.loading.restoring)
        self.loading = Loading(0, self.context.now_ms(), self.history_bytes)
        self.read_more()

    def read_more(self) -> None:
        """Ask for the next piece of the snapshot that is being loaded, if there is one."""
        if self.loading is not None:
            self.context.send("snapshot_writer", self.loading.next_read())

    def take(self, message: SnapshotRead) -> Loaded | None:
        """Take a piece. Returns the state with the last one."""
        _, index, offset, data, size, free_bytes = message
        loading = self.loading
        if loading is None or offset != loading.offset or loading.index not in (0, index or loading.index):
            return None  # the answer to an earlier request
        if not size:
            if loading.index:
                self.begin()  # a newer snapshot has replaced it
            else:
                self.loading = None  # there is no snapshot: the log has everything
            return None
        loading.index = index
        try:
            loading.feed(data)
            if not loading.parser.complete:
                self.read_more()
                return None
            machine = loading.restoring.finish()
        except SnapshotError as error:  # the next incarnation could not read it either
            raise NodeMustStop(
                f"the snapshot of the first {index} entries is whole, but no state that this version knows ({error}): "
                "start the version that wrote it"
            ) from error
        header = loading.parser.header
        if header is None or machine.last_applied != header.index:
            raise impossible("a snapshot of another index", header=header, state=machine.last_applied)
        self.loading = None
        return Loaded(machine, header, size, loading.began_ms, free_bytes)

    def discard(self, machine: StateMachine) -> None:
        """Free a state that is replaced, in slices."""
        self.discarded.append(machine)

    def discard_slice(self) -> None:
        """Free the next slice of the replaced states, if there are any."""
        if self.discarded and not self.discarded[-1].discard_slice(DISCARD_KEYS):
            self.discarded.pop()
