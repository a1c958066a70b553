"""The keys of a replicated object, and their values. This is stored data, so it must stay readable.

    NAME/live/head        the class version; rewritten with each entry, so its own version counts the entries
    NAME/live/log/ID      an `Entry`; revisions order the entries, so writers never conflict
    NAME/live/request     an empty entry that requests a checkpoint; overwritten in place, so it needs no quota
    NAME/live/manifest    the `Manifest` of the published checkpoint
    NAME/live/diverged    set after a divergence, which stops appends and trimming
    NAME/chunks/SLOT/N    the encoded state; checkpoints alternate between two slots
    NAME/reserve/ID       a placeholder that reserves quota for what entry ID adds to the state
    NAME/claim            its revision is the fencing token of the replica that writes a checkpoint
    NAME/ids              rewritten to obtain a revision as a unique writer id

Replicas watch only `live/`, so they do not download each other's checkpoints.
"""

from __future__ import annotations

import hashlib
import struct
from typing import NamedTuple

from zraft.client.txn import Comparison, key
from zraft.recipes.replicated.errors import VersionMismatch
from zraft.wire.objects import pack, unpack

# Flags, like the manifest and the head, have a fixed size, so that a full store accepts their updates.
NO, YES = b"0", b"1"
_FORMAT = b"\x01"
_MANIFEST = struct.Struct(">7Q16s16s")
WRITE_BYTES = 512 * 1024
WRITE_CHUNKS = 16


def digest(data: bytes) -> bytes:
    return hashlib.sha256(data).digest()[:16]


def head_value(version: int) -> bytes:
    return b"%010d" % version


class Entry(NamedTuple):
    """Calls from one replica, with the position and running hash that it had when it sent them."""

    position: int
    running_hash: bytes
    calls: list[bytes]
    upgrade_to: int = 0

    def encode(self) -> bytes:
        return pack(list(self))

    @classmethod
    def decode(cls, data: bytes) -> Entry:
        return cls(*unpack(data))


class Manifest(NamedTuple):
    """Describes the state after `position` entries, the last of which has `revision`. Position 0 has no chunks."""

    checkpoint_every: int
    chunk_bytes: int
    version: int
    position: int = 0
    revision: int = 0
    slot: int = 0
    size: int = 0
    state_hash: bytes = b""
    running_hash: bytes = bytes(16)

    @property
    def chunks(self) -> int:
        return -(-self.size // self.chunk_bytes)

    @property
    def spare(self) -> Manifest:
        """The slot of the next checkpoint. It has one more chunk, because one more byte of state may need that."""
        return self._replace(slot=1 - self.slot, size=self.size + self.chunk_bytes)

    def groups(self, start: int, stop: int) -> list[range]:
        """Split chunk numbers into transactions."""
        step = min(WRITE_CHUNKS, WRITE_BYTES // self.chunk_bytes)
        return [range(first, min(first + step, stop)) for first in range(start, stop, step)]

    @property
    def max_position(self) -> int:
        """Where appends stop until the next checkpoint, which bounds the log if checkpoints fail."""
        return self.position + 16 * max(self.checkpoint_every, 1000, self.size // 1024)

    def encode(self) -> bytes:
        return _FORMAT + _MANIFEST.pack(*self)

    @classmethod
    def decode(cls, data: bytes) -> Manifest:
        if data[:1] != _FORMAT or len(data) != 1 + _MANIFEST.size:
            raise VersionMismatch("the manifest has an unknown format: upgrade zraft, or use another name")
        return cls(*_MANIFEST.unpack(data[1:]))


class Layout:
    """The keys of one object. `created` tells it apart from a later object with the same name."""

    def __init__(self, name: bytes) -> None:
        self.title = f"replicated object {name.decode(errors='replace')!r}"
        self.created = 0
        self.live = name + b"/live/"
        self.head = self.live + b"head"
        self.log = self.live + b"log/"
        self.request = self.live + b"request"
        self.manifest = self.live + b"manifest"
        self.diverged = self.live + b"diverged"
        self.claim = name + b"/claim"
        self.ids = name + b"/ids"
        self.reserve = name + b"/reserve/"
        self.remainder = self.reserve + b"-"
        self._chunks = name + b"/chunks/"

    def slot(self, slot: int) -> bytes:
        return self._chunks + b"%d/" % slot

    def chunk(self, slot: int, number: int) -> bytes:
        return self.slot(slot) + b"%08d" % number

    def writable(self) -> list[Comparison]:
        """The conditions of every write: this is still the same object, and it has not diverged."""
        return [key(self.head).create_revision == self.created, key(self.diverged).value == NO]
