"""Applies log entries to a user's object. It uses no I/O, clock or threads."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from zraft.recipes.replicated.errors import Diverged, VersionMismatch
from zraft.recipes.replicated.layout import Entry, Manifest, digest
from zraft.recipes.replicated.model import LOCAL_FAILURES, Model, Outcome

CHECKPOINT_LOG_BYTES = 1024 * 1024
ENTRY_OVERHEAD_BYTES = 256
RECENT_HASHES = 4096


class Checkpoint(NamedTuple):
    manifest: Manifest
    data: bytes
    is_requested: bool


class Replica:
    """The state after `position` entries. If `apply` raises, the replica must be discarded."""

    def __init__(self, models: Mapping[int, Model], manifest: Manifest, data: bytes) -> None:
        self._models = models
        self._manifest = manifest
        self.model = self._model(manifest.version)
        self.position = manifest.position
        self.revision = manifest.revision
        self.running_hash = manifest.running_hash
        if not manifest.position:
            data = self.model.encode(self.model.cls())
            if digest(data) != manifest.state_hash:
                raise VersionMismatch(
                    f"the initial state of {self.model.name} differs from the stored one: "
                    "make its defaults deterministic, or give the changed class a new version"
                )
        self.state = self.model.decode(data)
        self.checkpoint: Checkpoint | None = None
        self.checkpoint_error: Exception | None = None
        self._hashes = {self.position: self.running_hash}
        self._log_entries = self._log_bytes = 0

    def _model(self, version: int) -> Model:
        if version not in self._models:
            advice = "deploy the new class" if version > max(self._models) else "pass that class as `previous`"
            raise VersionMismatch(f"version {version} of the class is required: {advice}")
        return self._models[version]

    def verify(self, position: int, running_hash: bytes) -> None:
        """Raise `Diverged` if another replica's hash differs from the one that this replica had at that position."""
        if self._hashes.get(position, running_hash) != running_hash:
            raise Diverged(f"replicas disagree at position {position}: make {self.model.name} deterministic")

    def apply(self, data: bytes, revision: int, verify: bool = True) -> list[Outcome]:
        """Apply the next entry, and return the outcome of each call in it."""
        entry = Entry.decode(data) if data else Entry(self.position, self.running_hash, [])
        if verify:
            self.verify(entry.position, entry.running_hash)
        if entry.upgrade_to:
            model = self._model(entry.upgrade_to)
            self.state, self.model = model.migrate(self.state), model
        outcomes = [self.model.run(self.state, call) for call in entry.calls]
        self.running_hash = digest(b"".join([self.running_hash, *(each.fingerprint for each in outcomes)]))
        self.position += 1
        self.revision = revision
        self._log_entries += 1 + len(entry.calls) // 8  # batches count extra, to bound the replay
        self._log_bytes += len(data) + ENTRY_OVERHEAD_BYTES
        if not entry.calls or self._is_checkpoint_due():
            self._take_checkpoint(is_requested=not entry.calls)
        self._hashes[self.position] = self.running_hash
        self._hashes.pop(self.position - RECENT_HASHES, None)
        return outcomes

    def _is_checkpoint_due(self) -> bool:
        """Depends only on the log, so all replicas agree. A large state waits longer, to bound write amplification."""
        is_long = self._log_entries >= self._manifest.checkpoint_every or self._log_bytes >= CHECKPOINT_LOG_BYTES
        return is_long and self._log_bytes >= self._manifest.size // 4

    def _take_checkpoint(self, is_requested: bool) -> None:
        self._log_entries = self._log_bytes = 0
        try:
            data = self.model.encode(self.state)
            # Encoding separates shared references. Running replicas must behave like those that load this checkpoint.
            self.state = self.model.decode(data)
        except LOCAL_FAILURES:
            raise
        except Exception as error:  # not fatal, so that a later command or an upgrade can repair the state
            self.checkpoint_error = error
            return
        state_hash = digest(data)
        self.running_hash = digest(self.running_hash + state_hash)
        self._manifest = self._manifest._replace(
            version=self.model.version,
            position=self.position,
            revision=self.revision,
            size=len(data),
            state_hash=state_hash,
            running_hash=self.running_hash,
        )
        self.checkpoint, self.checkpoint_error = Checkpoint(self._manifest, data, is_requested), None
