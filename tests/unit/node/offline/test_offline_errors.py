"""Offline operations report unreadable directories and invalid data in one line, and change nothing."""

import errno
import os
import struct
from contextlib import closing
from zlib import crc32

import pytest

from tests.unit.node.offline.old_cluster import (
    CONFIG,
    LAST_INDEX,
    MEMBERS,
    SNAPSHOT_INDEX,
    RecoveredNode,
    encoded,
    error_message,
    force,
    make_node,
    restore,
    state_at,
)
from tests.wording import mentions
from zraft.messages import Entry, EntryKind
from zraft.node.offline import stopped_node
from zraft.node.offline.backups import members_in_backup
from zraft.node.offline.inspection import DataHealth, inspect_directory
from zraft.node.offline.old_data import OLD_DATA_PREFIX, replaced_data
from zraft.node.offline.replacement import OPTION_USED_NAME, STAGING_NAME, record_option_used, settle
from zraft.node.offline.salvage import salvage
from zraft.protocol.wire.peers import pack_entries
from zraft.raft import Membership
from zraft.storage.disk import RealDisk
from zraft.storage.log.format import Batch
from zraft.storage.log.wal import WriteAheadLog
from zraft.storage.snapshots.format import SnapshotEncoder, SnapshotHeader

SNAPSHOT = f"{SNAPSHOT_INDEX:016d}.snapshot"


@pytest.fixture
def data_dir(tmp_path):
    return make_node(tmp_path / "n1")


def broken(*arguments):
    raise OSError(errno.EIO, "Input/output error")


def test_a_directory_that_cannot_be_listed_is_not_taken_for_an_empty_one(tmp_path):
    loop = tmp_path / "loop"
    loop.symlink_to(loop)  # unlike missing permissions, this also stops root
    assert mentions(error_message(tmp_path, lambda: force(loop)), f"{loop} ... {os.strerror(errno.ELOOP)}")


def test_a_failure_to_record_the_option_is_reported(data_dir, monkeypatch):
    monkeypatch.setattr(RealDisk, "create", broken)
    message = error_message(data_dir, lambda: record_option_used(data_dir))
    assert mentions(message, f"{data_dir} ... --force-new-cluster ... Input/output error")


def test_an_interrupted_recovery_that_cannot_be_undone_is_reported_and_undone_later(data_dir, monkeypatch):
    (data_dir / STAGING_NAME).mkdir()
    (data_dir / STAGING_NAME / "meta").touch()
    with monkeypatch.context() as patch:
        patch.setattr(RealDisk, "unlink", broken)
        assert mentions(error_message(data_dir, lambda: settle(data_dir)), "interrupted ... Input/output error")
    assert RecoveredNode(data_dir).is_old and not (data_dir / STAGING_NAME).exists()


def test_a_malformed_entry_with_a_valid_checksum_stops_recover_and_salvage(data_dir):
    entries = pack_entries([Entry(2, 0, int(EntryKind.CONFIG), b"not a membership")])
    with closing(WriteAheadLog.open(RealDisk(), str(data_dir), "n1", new_store_id=5)) as log:
        log.append([Batch(LAST_INDEX + 1, 1, 2, entries)], None)
    assert mentions(error_message(data_dir, lambda: force(data_dir)), "entry ... corrupt ... salvage")
    message = error_message(data_dir, lambda: salvage(inspect_directory(data_dir)))
    assert mentions(message, f"entry {LAST_INDEX + 1} ... cannot be applied")


def test_a_malformed_snapshot_with_valid_checksums_stops_recover(data_dir):
    encoder = SnapshotEncoder(SnapshotHeader(SNAPSHOT_INDEX, 2, CONFIG))
    (data_dir / SNAPSHOT).write_bytes(encoder.begin() + encoder.add(b"not a state") + encoder.finish())
    message = error_message(data_dir, lambda: force(data_dir))
    assert mentions(message, f"{data_dir} ... snapshot of entry {SNAPSHOT_INDEX} ... salvage")


def test_a_backup_whose_members_have_the_wrong_types_is_rejected(tmp_path, backup):
    backup.write_bytes(encoded(state_at(LAST_INDEX), config=Membership(7, MEMBERS, stores={"n1": "five"}).encode()))
    assert "membership is malformed" in error_message(tmp_path, lambda: restore(backup, tmp_path / "new"))


def test_a_staging_directory_that_cannot_be_created_is_reported(data_dir, monkeypatch):
    create = RealDisk.make_directory
    monkeypatch.setattr(
        RealDisk, "make_directory", lambda disk, path: broken() if STAGING_NAME in path else create(disk, path)
    )
    assert mentions(error_message(data_dir, lambda: force(data_dir)), "Input/output error ... the data is unchanged")


def test_a_staged_recovery_never_looks_committed_while_it_is_undone(data_dir, monkeypatch):
    staging, removed, unlink = data_dir / STAGING_NAME, [], RealDisk.unlink
    make_node(staging)
    (staging / OPTION_USED_NAME).touch()
    monkeypatch.setattr(RealDisk, "unlink", lambda disk, path: (removed.append(path), unlink(disk, path)))
    settle(data_dir)
    assert removed[0] == str(staging / OPTION_USED_NAME) and RecoveredNode(data_dir).is_old


def test_a_damaged_repair_marker_is_reported_by_inspection_and_by_recovery(data_dir):
    (data_dir / "repair").write_text("garbage")
    assert inspect_directory(data_dir).verdict[0] is DataHealth.DAMAGED
    with stopped_node(data_dir, "n1") as survivor:
        assert mentions(*survivor.damaged, f"{data_dir / 'repair'} ... rewritten")
    assert inspect_directory(data_dir).verdict[0] is DataHealth.INTACT


def test_a_backup_that_ends_within_its_header_is_rejected(backup):
    backup.write_bytes(backup.read_bytes()[:30])
    assert mentions(error_message(backup, lambda: members_in_backup(backup)), f"{backup} ... truncated")


def test_inspection_reports_a_snapshot_that_is_removed_after_it_was_listed(data_dir):
    (older := data_dir / f"{1:016d}.snapshot").touch()
    found = inspect_directory(data_dir, lambda done, total: done == total - 1 and older.unlink())
    assert [file.damage for file in found.snapshots] == ["", "the file is missing"]


def test_inspection_finds_a_snapshot_that_appears_during_the_scan_of_the_log(data_dir):
    written = (data_dir / SNAPSHOT).rename(data_dir / "written")
    found = inspect_directory(data_dir, lambda done, total: written.exists() and written.rename(data_dir / SNAPSHOT))
    assert [file.damage for file in found.snapshots] == [""]


def test_inspection_reports_a_snapshot_whose_name_has_another_index(data_dir):
    (data_dir / SNAPSHOT).rename(data_dir / f"{70:016d}.snapshot")
    [file] = inspect_directory(data_dir).snapshots
    assert mentions(file.damage, f"entry {SNAPSHOT_INDEX} ... does not match")


def test_inspection_names_a_snapshot_of_an_unknown_version(data_dir):
    preamble = struct.pack("<8sI", b"zraftsnp", 99)
    (data_dir / SNAPSHOT).write_bytes(preamble + struct.pack("<I", crc32(preamble)))
    message = error_message(data_dir, lambda: inspect_directory(data_dir))
    assert mentions(message, f"{data_dir / SNAPSHOT} ... version 99")


def test_replaced_data_with_a_damaged_meta_file_still_counts_as_the_newest(tmp_path):
    make_node(tmp_path / f"{OLD_DATA_PREFIX}1")
    newest = tmp_path / f"{OLD_DATA_PREFIX}2"
    newest.mkdir()
    (newest / "meta").write_bytes(b"damaged")
    assert replaced_data(tmp_path) == newest
