"""Durable storage for the write-ahead log and snapshots, independent of Raft and the network.

All I/O goes through an injected `Disk`, so that tests can crash at every disk operation and verify that no acknowledged
data is lost.
"""

from zraft.storage.disk import Disk, RealDisk
from zraft.storage.errors import CorruptLog, CorruptSnapshot, DirectoryInUse, DiskFull, UnsupportedVersion
from zraft.storage.log.format import MAX_PAYLOAD_BYTES, Batch, HardState
from zraft.storage.log.wal import WriteAheadLog
from zraft.storage.snapshots.format import MAX_CHUNK_BYTES, SnapshotEncoder, SnapshotHeader, SnapshotParser
from zraft.storage.snapshots.store import SnapshotInfo, SnapshotStore
