"""Durable syncs on macOS, with an imitation of F_FULLFSYNC."""

import errno
import fcntl
import os
from types import SimpleNamespace

import pytest

from zraft.cli.shared.files import new_file
from zraft.storage import sync
from zraft.storage.disk import RealDisk


@pytest.fixture
def mac(monkeypatch):
    """Records the syncs in `calls`. F_FULLFSYNC fails with `errno`, if that is set."""

    def full_sync(handle, command):
        assert command == fcntl.F_FULLFSYNC
        state.calls.append("full")
        if state.errno:
            raise OSError(state.errno, os.strerror(state.errno))

    state = SimpleNamespace(calls=[], errno=0)
    monkeypatch.setattr(fcntl, "F_FULLFSYNC", 51, raising=False)
    monkeypatch.setattr(fcntl, "fcntl", full_sync)
    monkeypatch.delattr(os, "fdatasync", raising=False)
    monkeypatch.setattr(os, "fsync", lambda handle: state.calls.append("ordinary"))
    sync._warn_once.cache_clear()
    return state


def test_files_and_directories_are_flushed_to_the_medium(mac, tmp_path):
    disk = RealDisk()
    disk.sync_directory(str(tmp_path))
    lock = disk.lock(str(tmp_path / "lock"))
    disk.sync(lock)
    disk.sync_directory(str(tmp_path))
    disk.close(lock)
    assert mac.calls == ["full"] * 3


def test_a_backup_and_its_name_are_flushed_to_the_medium(mac, tmp_path):
    with new_file(tmp_path / "backup") as file:
        file.write(b"data")
    assert mac.calls == ["full"] * 2


@pytest.mark.parametrize("number", [errno.ENOTSUP, errno.EINVAL, errno.ENOTTY])
def test_a_file_system_without_full_syncs_gets_ordinary_ones_and_one_warning(mac, tmp_path, caplog, number):
    mac.errno = number
    for _ in range(2):
        RealDisk().sync_directory(str(tmp_path))
    assert mac.calls == ["full", "ordinary"] * 2
    assert ["F_FULLFSYNC" in message for message in caplog.messages] == [True]


@pytest.mark.parametrize("number", [errno.EIO, errno.ENOSPC])
def test_an_io_error_is_not_hidden_by_a_second_sync(mac, tmp_path, number):
    mac.errno = number
    with pytest.raises(OSError) as raised:
        RealDisk().sync_directory(str(tmp_path))
    assert (raised.value.errno, mac.calls) == (number, ["full"])
