"""Fixtures for the offline recovery tests."""

import os
from functools import partial

import pytest

from tests.unit.node.offline.old_cluster import LAST_INDEX, encoded, state_at
from zraft.storage.log.wal import WriteAheadLog


@pytest.fixture(autouse=True)
def _fast_disk(monkeypatch):
    """Use small segments and skip fsync. The page cache survives the process crashes that these tests inject."""
    monkeypatch.setattr("zraft.storage.disk.sync_data", lambda handle: None)
    monkeypatch.setattr(os, "fsync", lambda handle: None)
    monkeypatch.setattr(WriteAheadLog, "open", partial(WriteAheadLog.open, segment_bytes=64 * 1024))
    monkeypatch.setattr("zraft.node.offline.data_directory.SEGMENT_BYTES", 64 * 1024)


@pytest.fixture
def backup(tmp_path):
    file = tmp_path / "backup"
    file.write_bytes(encoded(state_at(LAST_INDEX), 2))
    return file
