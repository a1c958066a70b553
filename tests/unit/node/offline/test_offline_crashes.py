"""Crashes and disk errors at every step of `restore` and `force_new_cluster`."""

import errno
import os
import shutil
from contextlib import suppress

import pytest

from tests.sampling import repetitions, sampled
from tests.unit.node.offline.crashes import crash_at_the_commit, crashes, interpose, use_disk
from tests.unit.node.offline.old_cluster import (
    RecoveredNode,
    error_message,
    force,
    in_new_cluster,
    make_node,
    replace,
    restore,
)
from tests.wording import facts, mentions
from zraft.errors import StorageError
from zraft.node import offline
from zraft.node.offline import MARK_NAME, replacement
from zraft.storage.disk import RealDisk
from zraft.storage.errors import CorruptLog
from zraft.storage.log.wal import WriteAheadLog

pytestmark = pytest.mark.slow

STRIDES = pytest.mark.parametrize("stride", [17, *repetitions([1])])
"""The distance between the disk operations at which a test crashes."""


@STRIDES
def test_a_crash_anywhere_in_a_restore(tmp_path, backup, monkeypatch, stride):
    """No node starts on an incomplete directory, and a retry gives the same result as an uninterrupted restore."""
    expected = restore(backup, tmp_path / "whole")
    refused = 0
    for at in range(1, 500, stride):
        data_dir = tmp_path / f"died-{at}"
        crashed = crashes(monkeypatch, lambda data_dir=data_dir: restore(backup, data_dir), at)
        try:
            offline.settle(data_dir)
        except StorageError as error:
            assert mentions(str(error), "`zraft-cli restore` again")
            refused += 1
        else:
            if data_dir.exists() and any(data_dir.iterdir()):
                assert RecoveredNode(data_dir).hash == in_new_cluster()
                shutil.rmtree(data_dir)
        assert restore(backup, data_dir) == expected
        assert not (data_dir / MARK_NAME).exists()
        assert RecoveredNode(data_dir).state.members.cluster_id == expected.cluster_id
        if not crashed:
            break
    assert not crashed and refused > 15 // stride


def is_old_or_recovered(data_dir):
    """Start on the directory, assert that it holds either all of the old data or all of the new, and return which."""
    found = RecoveredNode(data_dir)
    assert not (data_dir / replacement.STAGING_NAME).exists()
    assert offline.is_option_used(data_dir) != found.is_old
    if not found.is_old:
        assert found.hash == in_new_cluster(found.state.members.epoch)
        assert RecoveredNode(data_dir / "before-recovery-1").is_old
    return found.is_old


@STRIDES
def test_a_crash_anywhere_in_force_new_cluster(tmp_path, monkeypatch, stride):
    outcomes = set()
    for at in range(1, 500, stride):
        data_dir = make_node(tmp_path / f"died-{at}", snapshots=(30, 60))
        crashed = crashes(monkeypatch, lambda data_dir=data_dir: force(data_dir), at)
        is_old = is_old_or_recovered(data_dir)
        outcomes.add(is_old)
        assert force(data_dir)[1].name == ("before-recovery-1" if is_old else "before-recovery-2")
        assert RecoveredNode(data_dir / "before-recovery-1").is_old and not RecoveredNode(data_dir).is_old
        shutil.rmtree(data_dir)
        if not crashed:
            break
    assert not crashed and outcomes == {True, False}


@pytest.mark.parametrize("commits", [False, True])
@pytest.mark.thorough
def test_a_second_crash_while_settling(tmp_path, monkeypatch, commits):
    for at in range(1, 500):
        data_dir = make_node(tmp_path / f"died-{at}")
        crash_at_the_commit(monkeypatch, data_dir, commits)
        crashed = crashes(monkeypatch, lambda data_dir=data_dir: offline.settle(data_dir), at)
        assert is_old_or_recovered(data_dir) != commits
        if not crashed:
            break
    assert not crashed and at > 1


def test_a_half_replaced_directory_cannot_be_opened_without_settling(tmp_path, monkeypatch):
    """This is what an older version would try."""
    data_dir = make_node(tmp_path / "n1")
    crash_at_the_commit(monkeypatch, data_dir, True)
    with pytest.raises(CorruptLog):
        WriteAheadLog.open(RealDisk(), str(data_dir), "n1", new_store_id=6)
    assert not is_old_or_recovered(data_dir)


@pytest.mark.parametrize("failure", [errno.ENOSPC, *repetitions([errno.EIO, errno.EROFS])])
def test_disk_error_at_any_step_preserves_the_data(tmp_path, backup, monkeypatch, failure):
    """Once one disk operation has failed, all later ones fail too."""

    def fail_from(first):
        def before(number):
            if number >= first:
                raise OSError(failure, os.strerror(failure))

        return before

    data_dir = make_node(tmp_path / "n1")
    for at in range(1, 100, 3):
        disk = interpose(monkeypatch, fail_from(at))
        try:
            with pytest.raises(StorageError) as caught:
                restore(backup, tmp_path / "new")
            assert "\n" not in str(caught.value)
            if (tmp_path / "new").exists() and any((tmp_path / "new").iterdir()):  # only the final sync has failed
                use_disk(monkeypatch, RealDisk)
                assert RecoveredNode(tmp_path / "new").hash == in_new_cluster()
                shutil.rmtree(tmp_path / "new")
                use_disk(monkeypatch, disk)
            disk.operations = 0
            with pytest.raises(StorageError) as caught:
                force(data_dir)
            assert "\n" not in str(caught.value)
        except BaseException:
            if disk.operations < at:
                break
            raise
        use_disk(monkeypatch, RealDisk)
        found = RecoveredNode(data_dir)
        assert found.is_old or found.hash == in_new_cluster(found.state.members.epoch)
        if not found.is_old:
            break


@pytest.mark.long
@pytest.mark.thorough
def test_a_single_disk_error_anywhere_in_force_new_cluster(tmp_path, monkeypatch):
    """Here the cleanup after the error works, and must not remove what a committed recovery needs."""
    outcomes = set()
    for at in range(1, 500):

        def fail(number, at=at):
            if number == at:
                raise OSError(errno.EIO, os.strerror(errno.EIO))

        data_dir = make_node(tmp_path / f"failed-{at}")
        disk = interpose(monkeypatch, fail)
        with suppress(StorageError):
            force(data_dir)
        use_disk(monkeypatch, RealDisk)
        outcomes.add(is_old_or_recovered(data_dir))
        if disk.operations < at:
            break
    assert outcomes == {True, False}


@pytest.mark.parametrize("was_moved_away", [False, True])
def test_an_interrupted_recovery_by_an_older_version_is_settled(tmp_path, was_moved_away):
    """Those versions staged the new directory beside the old one, and then renamed both."""
    force(make_node(tmp_path / "n1.new-cluster"))
    shutil.rmtree(tmp_path / "n1.new-cluster" / "before-recovery-1")
    (tmp_path / "n1.new-cluster" / replacement.OPTION_USED_NAME).unlink()
    old = make_node(tmp_path / ("n1.old-1" if was_moved_away else "n1"))
    assert RecoveredNode(tmp_path / "n1").is_old != was_moved_away
    assert RecoveredNode(old).is_old and not (tmp_path / "n1.new-cluster").exists()


def assert_repeatable(backup, data_dir):
    """Assert that a node finds whole data or does not start, and that a repeated restore keeps the old data whole."""
    try:
        found = RecoveredNode(data_dir)
    except StorageError as error:
        assert mentions(str(error), "`zraft-cli restore` again")
    else:
        assert found.is_old or found.hash == in_new_cluster()
    replace(backup, data_dir)
    assert RecoveredNode(data_dir).hash == in_new_cluster()
    assert RecoveredNode(data_dir / "before-restore-1").is_old
    shutil.rmtree(data_dir)


@pytest.mark.thorough
def test_a_crash_anywhere_in_a_replacement(tmp_path, backup, monkeypatch):
    for at in range(1, 500):
        data_dir = make_node(tmp_path / "n1")
        crashed = crashes(monkeypatch, lambda data_dir=data_dir: replace(backup, data_dir), at)
        assert_repeatable(backup, data_dir)
        if not crashed:
            break
    assert not crashed and at > 20


@pytest.mark.parametrize("stride", sampled([1, 7], [7]))
def test_a_full_disk_anywhere_in_a_replacement(tmp_path, backup, monkeypatch, stride):
    for at in range(1, 30, stride):

        def fail(number, first=at):
            if number >= first:
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

        data_dir = make_node(tmp_path / "n1")
        for _ in range(2):
            interpose(monkeypatch, fail)
            with pytest.raises(StorageError, match=facts(str(data_dir))):
                replace(backup, data_dir)
        use_disk(monkeypatch, RealDisk)
        assert_repeatable(backup, data_dir)


def test_ctrl_c_in_a_restore_leaves_nothing(tmp_path, backup, monkeypatch):
    def interrupt(number):
        if number == 12:
            raise KeyboardInterrupt

    interpose(monkeypatch, interrupt)
    with pytest.raises(KeyboardInterrupt):
        restore(backup, tmp_path / "new")
    assert not any((tmp_path / "new").iterdir())


def test_concurrent_restore_into_the_same_directory_is_rejected(tmp_path, backup):
    (tmp_path / "new").mkdir()
    other = RealDisk().lock(str(tmp_path / "new" / MARK_NAME))
    assert "another process is restoring" in error_message(tmp_path / "new", lambda: restore(backup, tmp_path / "new"))
    os.close(other)
    restore(backup, tmp_path / "new")


@pytest.mark.parametrize("staging", ["n1.new-cluster", f"n1/{replacement.STAGING_NAME}"])
def test_starting_node_does_not_disturb_a_running_force_new_cluster(tmp_path, staging):
    data_dir = make_node(tmp_path / "n1")
    with offline.stopped_node(data_dir, "n1"):
        (tmp_path / staging).mkdir()
        assert "in use by process" in error_message(tmp_path, lambda: offline.settle(data_dir))
        assert (tmp_path / staging).exists()
    offline.settle(data_dir)
    assert not (tmp_path / staging).exists()
