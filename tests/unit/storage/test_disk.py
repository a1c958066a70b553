"""`RealDisk`: file descriptor exhaustion and file permissions."""

import os
import resource
import threading
import time
from contextlib import contextmanager

import pytest

from zraft.storage.disk import RealDisk


@contextmanager
def no_descriptor_left():
    """Make every attempt to open a file fail with EMFILE."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    free = os.dup(0)
    os.close(free)
    resource.setrlimit(resource.RLIMIT_NOFILE, (free, hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


@pytest.mark.slow
def test_open_waits_for_a_free_descriptor(tmp_path):
    disk = RealDisk()
    created = []
    thread = threading.Thread(target=lambda: created.append(disk.create(str(tmp_path / "file"))))
    with no_descriptor_left():
        thread.start()
        time.sleep(0.15)
        assert thread.is_alive() and not created
    thread.join(10)
    (handle,) = created
    disk.write(handle, 0, [b"x"])
    disk.close(handle)


def test_a_locked_directory_is_synced_without_a_new_descriptor(tmp_path):
    disk = RealDisk()
    before = len(os.listdir("/dev/fd"))
    lock = disk.lock(str(tmp_path / "lock"))
    done = threading.Thread(target=disk.sync_directory, args=(str(tmp_path),), daemon=True)
    with no_descriptor_left():
        done.start()
        done.join(5)
        assert not done.is_alive()
    disk.close(lock)
    assert len(os.listdir("/dev/fd")) == before


def test_other_users_of_the_machine_cannot_read_the_data(tmp_path):
    disk = RealDisk()
    disk.make_directory(str(tmp_path / "data"))
    handles = [disk.create(str(tmp_path / "data" / "segment")), disk.lock(str(tmp_path / "data" / "lock"))]
    files = list((tmp_path / "data").iterdir())
    assert len(files) == len(handles)
    assert {path.stat().st_mode & 0o077 for path in files} == {0}
