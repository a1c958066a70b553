"""Stamping and reading the header of a damaged backup."""

from datetime import UTC, datetime

import pytest

from zraft.node.offline.backup_file import read_header
from zraft.node.offline.backup_stamp import Stamp, stamped
from zraft.storage.errors import CorruptSnapshot
from zraft.storage.snapshots.format import SnapshotEncoder, SnapshotHeader


@pytest.mark.parametrize("config", [b"", b"[]"])
def test_a_snapshot_with_a_malformed_membership_gets_no_stamp(config):
    with pytest.raises(CorruptSnapshot, match="membership"):
        stamped(SnapshotHeader(1, 1, config), Stamp(datetime.now(UTC), "n1", False, ""))


def test_a_backup_that_ends_in_its_header_is_corrupt(tmp_path):
    (tmp_path / "b").write_bytes(SnapshotEncoder(SnapshotHeader(1, 1, b"{}")).begin()[:-1])
    with pytest.raises(CorruptSnapshot, match="truncated"):
        read_header(tmp_path / "b")
