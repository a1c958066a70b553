"""Any operation may find a data directory missing before the periodic check does, so each names the remedy."""

from contextlib import closing

import pytest

from tests.wording import facts
from zraft.errors import StorageError
from zraft.storage.disk import RealDisk
from zraft.storage.log.format import Batch
from zraft.storage.log.wal import WriteAheadLog
from zraft.storage.snapshots.store import KINDS, SnapshotStore

REMEDY = facts("deleted or unmounted ... members replace n7")


def test_a_log_that_starts_a_segment(tmp_path):
    data = tmp_path / "data"
    with closing(WriteAheadLog.open(RealDisk(), str(data), "n7", new_store_id=1, segment_bytes=20_000)) as log:
        data.rename(tmp_path / "unmounted")
        with pytest.raises(StorageError, match=REMEDY):
            log.append([Batch(1, 1, 1, bytes(30_000))], None)
    assert not data.exists()


def test_a_store_that_begins_a_snapshot(tmp_path):
    data = tmp_path / "data"
    with closing(SnapshotStore.open(RealDisk(), str(data), node="n7")) as snapshots:
        data.rename(tmp_path / "unmounted")
        with pytest.raises(StorageError, match=REMEDY):
            snapshots.begin(KINDS[0], 1)
    assert not data.exists()
