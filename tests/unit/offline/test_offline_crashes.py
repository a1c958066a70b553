"""New clusters from a backup or from one remaining node: what a crash or an error at any moment leaves."""

import errno
import os
import shutil
from collections.abc import Callable

import pytest

from tests.unit.offline.old_cluster import Found, force, in_new_cluster, make_node, names, restore, words
from zraft import offline
from zraft.errors import StorageError
from zraft.offline import MARK_NAME, data_directory, new_cluster
from zraft.storage import RealDisk

pytestmark = pytest.mark.slow


class Interposed(RealDisk):
    """Calls `before(number of the operation)` before each operation that changes the disk."""

    before: Callable[[int], None]
    operations = 0

    def __init__(self):
        super().__init__()
        for name in ("sync", "sync_directory", "create", "write", "rename", "unlink", "lock"):
            setattr(self, name, self._interposed(getattr(self, name)))

    def _interposed(self, operation):
        def run(*arguments):
            type(self).operations += 1
            type(self).before(type(self).operations)
            return operation(*arguments)

        return run


def use_disk(monkeypatch, disk):
    for module in (data_directory, new_cluster):
        monkeypatch.setattr(module, "RealDisk", disk)


def interpose(monkeypatch, before):
    disk = type("Disk", (Interposed,), {"before": staticmethod(before)})
    use_disk(monkeypatch, disk)
    return disk


def dies(monkeypatch, call, at):
    """Run `call` in a process that ends at this operation without any clean-up. Return False if the call had finished
    before."""
    child = os.fork()
    if not child:
        status = 1
        try:
            interpose(monkeypatch, lambda number: os._exit(9) if number == at else None)
            call()
            status = 0
        finally:
            os._exit(status)
    status = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    assert status in (0, 9)
    return status == 9


def test_a_crash_anywhere_in_a_restore(tmp_path, backup, monkeypatch):
    """No node starts on what is left, and repeating the call gives the same result as without the crash."""
    expected = restore(backup, tmp_path / "whole")
    refused = 0
    for at in range(1, 500):
        data_dir = tmp_path / f"died-{at}"
        died = dies(monkeypatch, lambda data_dir=data_dir: restore(backup, data_dir), at)
        try:
            offline.settle(data_dir)
        except StorageError as error:
            assert "run the same `zraft-cli restore` again" in str(error)
            refused += 1
        else:
            if data_dir.exists() and any(data_dir.iterdir()):
                assert Found(data_dir).hash == in_new_cluster()
                shutil.rmtree(data_dir)
        assert restore(backup, data_dir) == expected
        assert not (data_dir / MARK_NAME).exists()
        assert Found(data_dir).state.members.cluster_id == expected.cluster_id
        if not died:
            break
    assert not died and refused > 15


def test_a_crash_anywhere_in_force_new_cluster(tmp_path, monkeypatch):
    """A node that starts afterwards finds either all of the old data or all of the new, never nothing."""
    outcomes = set()
    for at in range(1, 500):
        folder = tmp_path / f"died-{at}"
        data_dir = make_node(folder / "n1")
        died = dies(monkeypatch, lambda data_dir=data_dir: force(data_dir), at)
        found = Found(data_dir)
        assert found.is_old or found.hash == in_new_cluster(found.state.members.epoch)
        outcomes.add(found.is_old)
        kept = folder / "n1.old-1"
        assert found.is_old or Found(kept).is_old
        force(data_dir)
        assert not Found(data_dir).is_old
        assert names(folder) == ["n1", "n1.old-1", "n1.old-2"][: 2 if found.is_old else 3]
        shutil.rmtree(folder)
        if not died:
            break
    assert not died and outcomes == {True, False}


@pytest.mark.parametrize("failure", [errno.ENOSPC, errno.EIO, errno.EROFS])
def test_an_error_anywhere_leaves_what_was_there(tmp_path, backup, monkeypatch, failure):
    """All operations fail from that one on until the call ends."""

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
            assert not (tmp_path / "new").exists() or not any((tmp_path / "new").iterdir())
            disk.operations = 0
            with pytest.raises(StorageError) as caught:
                force(data_dir)
            assert "\n" not in str(caught.value)
        except BaseException:
            if disk.operations < at:
                break
            raise
        use_disk(monkeypatch, RealDisk)
        found = Found(data_dir)
        assert found.is_old or found.hash == in_new_cluster(found.state.members.epoch)
        if not found.is_old:
            break


def test_the_old_data_goes_back_if_the_new_cannot_take_its_place(tmp_path, monkeypatch):
    class Disk(RealDisk):
        def rename(self, source, target):
            if source.endswith(".new-cluster"):
                raise OSError(errno.EIO, os.strerror(errno.EIO))
            super().rename(source, target)

    data_dir = make_node(tmp_path / "n1")
    use_disk(monkeypatch, Disk)
    with pytest.raises(StorageError, match="cannot put .*new-cluster in its place: Input/output error"):
        force(data_dir)
    assert names(tmp_path) == ["n1"] and Found(data_dir).is_old


def test_ctrl_c_in_a_restore_leaves_nothing(tmp_path, backup, monkeypatch):
    def interrupt(number):
        if number == 12:
            raise KeyboardInterrupt

    interpose(monkeypatch, interrupt)
    with pytest.raises(KeyboardInterrupt):
        restore(backup, tmp_path / "new")
    assert not any((tmp_path / "new").iterdir())


def test_two_restores_into_one_directory_at_once(tmp_path, backup):
    (tmp_path / "new").mkdir()
    other = RealDisk().lock(str(tmp_path / "new" / MARK_NAME))
    assert "another program is restoring" in words(tmp_path / "new", lambda: restore(backup, tmp_path / "new"))
    os.close(other)
    restore(backup, tmp_path / "new")


def test_a_node_that_starts_leaves_the_work_of_another_program_alone(tmp_path):
    data_dir = make_node(tmp_path / "n1")
    with offline.stopped_node(data_dir, "n1"):
        (tmp_path / "n1.new-cluster").mkdir()
        assert "in use by process" in words(tmp_path, lambda: offline.settle(data_dir))
    offline.settle(data_dir)
    assert not (tmp_path / "n1.new-cluster").exists()
