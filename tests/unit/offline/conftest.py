"""Fixtures for the tests of tools that work on data directories while no node runs."""

import os
from functools import partial

import pytest

from tests.unit.offline.old_cluster import LAST_INDEX, encoded, state_at
from zraft.storage import WriteAheadLog


@pytest.fixture(autouse=True)
def _quick_disk(monkeypatch):
    """Use small segments, which are quickly filled with zeros, and no fsync: what a dead process wrote stays in the
    page cache."""
    monkeypatch.setattr("zraft.storage.disk._choose_sync", lambda: lambda handle: None)
    monkeypatch.setattr(os, "fsync", lambda handle: None)
    monkeypatch.setattr(WriteAheadLog, "open", partial(WriteAheadLog.open, segment_bytes=64 * 1024))


@pytest.fixture
def backup(tmp_path):
    file = tmp_path / "backup"
    file.write_bytes(encoded(state_at(LAST_INDEX), 2))
    return file
