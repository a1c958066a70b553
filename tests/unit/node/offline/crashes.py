"""Injects crashes and disk errors into the offline commands."""

import os
from collections.abc import Callable

import pytest

from tests.unit.node.offline.old_cluster import force
from zraft.node.offline import data_directory, new_cluster, replacement, set_aside
from zraft.storage.disk import RealDisk


class Interposed(RealDisk):
    """Calls `before(number of the operation)` before each operation that changes the disk."""

    before: Callable[[int], None]
    operations = 0

    def __init__(self):
        super().__init__()
        for name in ("sync", "sync_directory", "make_directory", "create", "write", "rename", "unlink", "lock"):
            setattr(self, name, self._interposed(getattr(self, name)))

    def _interposed(self, operation):
        def run(*arguments):
            type(self).operations += 1
            type(self).before(type(self).operations)
            return operation(*arguments)

        return run


def use_disk(monkeypatch, disk):
    for module in (data_directory, new_cluster, replacement, set_aside):
        monkeypatch.setattr(module, "RealDisk", disk)


def interpose(monkeypatch, before):
    disk = type("Disk", (Interposed,), {"before": staticmethod(before)})
    use_disk(monkeypatch, disk)
    return disk


def crashes(monkeypatch, call, at):
    """Run `call` in a child process that crashes at disk operation `at`. Return False if it finished first."""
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


def crash_at_the_commit(monkeypatch, data_dir, commits):
    """Interrupt a recovery just before or just after the new `meta` moves into place."""

    class Disk(RealDisk):
        def rename(self, source, target):
            is_commit = target == str(data_dir / "meta")
            if commits or not is_commit:
                super().rename(source, target)
            if is_commit:
                raise KeyboardInterrupt

    use_disk(monkeypatch, Disk)
    with pytest.raises(KeyboardInterrupt):
        force(data_dir)
    use_disk(monkeypatch, RealDisk)
