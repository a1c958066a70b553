"""The `meta` file, a small JSON document that identifies the node and cluster owning a data directory."""

from __future__ import annotations

import json
import os
import reprlib
from typing import NamedTuple
from zlib import crc32

from zraft.storage.disk import Disk
from zraft.storage.errors import UnsupportedVersion, corrupt
from zraft.storage.log.format import VERSION

NAME = "meta"
UNFINISHED_NAME = "meta.unfinished"
_MAX_BYTES = 64 * 1024


class Meta(NamedTuple):
    """A data directory's identity. `store_id` is chosen randomly at creation, and `cluster_id` is 0 until known."""

    node_id: str
    store_id: int
    cluster_id: int


def load_meta(disk: Disk, directory: str) -> Meta | None:
    """Read the `meta` file, or return None if it is missing. Raises `CorruptLog`, `UnsupportedVersion` or `OSError`."""
    path = os.path.join(directory, NAME)
    try:
        handle = disk.open(path)
    except FileNotFoundError:
        return None
    try:
        data = disk.read(handle, 0, _MAX_BYTES)
    finally:
        disk.close(handle)
    return _decode(path, data)


def save_meta(disk: Disk, directory: str, meta: Meta) -> None:
    """Replace the `meta` file atomically and durably. Raises `OSError` on failure."""
    unfinished = os.path.join(directory, UNFINISHED_NAME)
    handle = disk.create(unfinished)
    try:
        disk.write(handle, 0, [_encode(meta)])
        disk.sync(handle)
    finally:
        disk.close(handle)
    disk.rename(unfinished, os.path.join(directory, NAME))
    disk.sync_directory(directory)


def _encode(meta: Meta) -> bytes:
    fields = {"format": VERSION, "node_id": meta.node_id, "store_id": meta.store_id, "cluster_id": meta.cluster_id}
    fields["crc32"] = _checksum(fields)
    return json.dumps(fields, indent=1).encode() + b"\n"


def _decode(path: str, data: bytes) -> Meta:
    try:
        fields = json.loads(data)
        version, checksum = fields["format"], fields.pop("crc32")
        meta = Meta(fields["node_id"], fields["store_id"], fields["cluster_id"])
    except (ValueError, KeyError, TypeError, AttributeError, RecursionError) as error:
        raise corrupt(path, 0, "invalid JSON or missing fields") from error
    if version != VERSION:
        raise UnsupportedVersion(
            f"{path}: format version {reprlib.repr(version)}, but this zraft supports only {VERSION}: "
            "start the version that wrote it"
        )
    if checksum != _checksum(fields):
        raise corrupt(path, 0, "checksum mismatch")
    if type(meta.node_id) is not str or not all(type(number) is int and 0 <= number < 1 << 64 for number in meta[1:]):
        raise corrupt(path, 0, "invalid node, store or cluster id")
    return meta


def _checksum(fields: dict[str, object]) -> int:
    return crc32(json.dumps(fields, sort_keys=True).encode())
