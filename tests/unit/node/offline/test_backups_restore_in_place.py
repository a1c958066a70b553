"""`restore` into a mount point, and over existing data."""

import os
import shutil
import tempfile
from pathlib import Path

import pytest

from tests.unit.node.offline.old_cluster import (
    MEMBERS,
    NOBODY,
    RecoveredNode,
    error_message,
    in_new_cluster,
    make_node,
    names,
    replace,
    restore,
)
from tests.wording import mentions
from zraft.errors import StorageError
from zraft.node import offline
from zraft.node.offline.data_directory import require_unused
from zraft.node.offline.old_data import replaced_data
from zraft.storage.disk import RealDisk
from zraft.storage.log.meta import load_meta, save_meta

pytestmark = pytest.mark.slow


def test_an_ordinary_user_restores_twice_into_a_mount_point(backup):
    """The user can neither read `lost+found` nor write the parent."""
    with tempfile.TemporaryDirectory() as name:  # unlike `tmp_path`, every user can reach it
        parent, volume = Path(name), Path(name, "volume")
        readable = Path(shutil.copy(backup, parent))
        (volume / "lost+found").mkdir(parents=True)
        for path, mode in ((readable, 0o644), (volume / "lost+found", 0), (volume, 0o777), (parent, 0o555)):
            path.chmod(mode)
        child = os.fork()
        if not child:
            status = 1
            try:
                if os.access(parent, os.W_OK):
                    os.setuid(NOBODY)
                restore(readable, volume)
                replace(readable, volume)
                status = 0
            finally:
                os._exit(status)
        assert os.waitpid(child, 0)[1] == 0
        assert RecoveredNode(volume).hash == RecoveredNode(volume / "before-restore-1").hash == in_new_cluster()
        assert (volume / "lost+found").is_dir()


def test_replace_keeps_every_earlier_state(tmp_path, backup):
    data_dir = make_node(tmp_path / "n1")
    assert mentions(error_message(data_dir, lambda: restore(backup, data_dir)), "--replace ... members replace")
    for number in (1, 2, 3):
        replace(backup, data_dir)
        assert (data_dir / f"before-restore-{number}").is_dir()
    assert RecoveredNode(data_dir).hash == in_new_cluster()
    assert RecoveredNode(data_dir / "before-restore-1").is_old
    shutil.rmtree(data_dir / "before-restore-2")
    replace(backup, data_dir)
    assert (data_dir / "before-restore-4").is_dir(), "the highest number is always the newest"


def test_a_repeated_restore_names_the_data_of_the_last_cluster_that_ran(tmp_path, backup):
    data_dir = make_node(tmp_path / "n1")
    for _ in range(2):
        replace(backup, data_dir)
        assert replaced_data(data_dir) == data_dir / "before-restore-1"
    save_meta(RealDisk(), str(data_dir), load_meta(RealDisk(), str(data_dir))._replace(cluster_id=7))
    for _ in range(2):
        replace(backup, data_dir)
        assert replaced_data(data_dir) == data_dir / "before-restore-3"


def test_replace_moves_damaged_data_and_leaves_other_files(tmp_path, backup):
    data_dir = make_node(tmp_path / "n1")
    (data_dir / "meta").unlink()
    (data_dir / "damaged").mkdir()
    for name in ("repair", "damaged/meta", "snapshot.unfinished.local", "notes"):
        (data_dir / name).write_text(name)
    before = names(data_dir)
    replace(backup.rename(data_dir / "backup"), data_dir)
    assert set(before) - set(names(data_dir / "before-restore-1")) == {"lock", "notes"}
    assert {"repair", "damaged", "notes", "backup"} & set(names(data_dir)) == {"notes", "backup"}
    assert RecoveredNode(data_dir).hash == in_new_cluster()


def test_a_directory_with_only_other_files_is_refused(tmp_path, backup):
    """It may be the parent of the data directory, whose node would then start with its old data."""
    make_node(tmp_path / "volume" / "node")
    text = error_message(tmp_path / "volume", lambda: replace(backup, tmp_path / "volume"))
    assert mentions(text, "not a data directory ... 'node'")


def test_replace_changes_nothing_if_the_node_runs_or_the_backup_is_invalid(tmp_path, backup):
    data_dir = make_node(tmp_path / "n1")
    with offline.stopped_node(data_dir, "n1"):
        assert "running node" in error_message(data_dir, lambda: replace(backup, data_dir))
    backup.write_bytes(backup.read_bytes()[:-1])
    assert "truncated" in error_message(data_dir, lambda: replace(backup, data_dir))
    assert RecoveredNode(data_dir).is_old


def test_a_node_that_starts_while_the_backup_is_read_keeps_its_data(tmp_path, backup):
    data_dir = tmp_path / "n1"
    with pytest.raises(StorageError, match="not empty"):
        offline.restore(backup, data_dir, "n1", MEMBERS, lambda done, total: make_node(data_dir))
    assert RecoveredNode(data_dir).is_old


def test_a_directory_that_cannot_be_examined_is_not_taken_for_missing(tmp_path):
    (tmp_path / "data").symlink_to("x" * 300)  # unlike a forbidden directory, this also stops root
    with pytest.raises(StorageError, match="cannot read this directory"):
        require_unused(tmp_path / "data")
