"""`check_directory` trusts the stored members, and tolerates a running node that changes its files."""

import errno
import os
from unittest.mock import Mock

import pytest

from tests.unit.node.offline.old_cluster import LAST_INDEX, MEMBERS, OLD_CLUSTER, encoded, entry_at, make_node, state_at
from zraft.errors import StorageError
from zraft.node.offline.inspection import check_directory
from zraft.protocol.levels import HIGHEST_LEVEL
from zraft.protocol.wire.peers import pack_entries
from zraft.raft import Membership
from zraft.storage.disk import RealDisk
from zraft.storage.errors import UnsupportedVersion
from zraft.storage.log.format import Batch
from zraft.storage.log.scan import Scan
from zraft.storage.log.wal import WriteAheadLog


@pytest.fixture
def before_each_scan(monkeypatch):
    """Return a function that schedules a change after each listing of the directory."""
    run = Scan.run

    def schedule(change):
        monkeypatch.setattr(Scan, "run", lambda *arguments: (change(), run(*arguments))[1])

    return schedule


def test_the_stored_voters_decide_whether_a_repair_is_possible(tmp_path):
    """The cluster has grown from the one member in the configuration file to three."""
    for segment in make_node(tmp_path).glob("*.wal"):
        segment.write_bytes(b"")
    assert check_directory(tmp_path, "n1", ["n1"]).startswith("n1 needs a repair from its peers")


def test_new_segments_are_not_damage(tmp_path, before_each_scan):
    log = WriteAheadLog.open(RealDisk(), str(make_node(tmp_path)), "n1", new_store_id=5, segment_bytes=65_536)

    def fill_a_segment():
        count = len(list(tmp_path.glob("*.wal")))
        while len(list(tmp_path.glob("*.wal"))) == count:
            log.append([Batch(log.last_index + 1, 1, 2, bytes(4_000_000), False)], None)
        log.append([Batch(log.last_index + 1, 1, 2, pack_entries([entry_at(LAST_INDEX)]), False)], None)

    before_each_scan(fill_a_segment)
    assert check_directory(tmp_path, "n1", ["n1"]) == ""
    log.close()


def test_a_snapshot_that_replaces_the_listed_one_is_read(tmp_path, before_each_scan):
    (old,) = make_node(tmp_path).glob("*.snapshot")
    members = Membership(OLD_CLUSTER, MEMBERS, level=HIGHEST_LEVEL + 1)

    def take_a_snapshot():
        old.with_stem(f"{LAST_INDEX:016}").write_bytes(encoded(state_at(LAST_INDEX), 2, members.encode()))
        old.unlink()

    before_each_scan(take_a_snapshot)
    with pytest.raises(UnsupportedVersion, match="feature level"):
        check_directory(tmp_path, "n1", ["n1"])


@pytest.mark.parametrize("data_dir", ["volume", "volume/new"])
def test_a_directory_must_be_searchable(tmp_path, monkeypatch, data_dir):
    # Apply the owner's permissions even to root.
    monkeypatch.setattr(os, "access", lambda path, mode: os.stat(path).st_mode >> 6 & mode == mode)
    (tmp_path / "volume").mkdir(0o600)
    with pytest.raises(StorageError, match="volume"):
        check_directory(tmp_path / data_dir, "n1", ["n1"])
    (tmp_path / "volume").chmod(0o700)
    assert check_directory(tmp_path / data_dir, "n1", ["n1"]) == ""


@pytest.mark.parametrize(("code", "remedy"), [(errno.EROFS, "ReadWritePaths"), (errno.EACCES, "owner")])
def test_the_start_names_the_sandbox_that_the_check_cannot_see(tmp_path, monkeypatch, code, remedy):
    monkeypatch.setattr(RealDisk, "make_directory", Mock(side_effect=OSError(code, os.strerror(code))))
    with pytest.raises(StorageError, match=remedy):
        WriteAheadLog.open(RealDisk(), str(tmp_path / "data"), "n1", new_store_id=5)
