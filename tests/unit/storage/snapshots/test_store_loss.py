"""A snapshot file that is deleted or damaged while its store is open."""

from contextlib import closing

import pytest

from tests.unit.storage.snapshot_model import info_of, put
from zraft.storage.disk import RealDisk
from zraft.storage.snapshots.store import SnapshotStore

DAMAGE = {
    "deleted": lambda path: path.unlink(),
    "truncated": lambda path: path.write_bytes(path.read_bytes()[:-1]),
    "overwritten": lambda path: path.write_bytes(bytes(path.stat().st_size)),
}


@pytest.mark.parametrize("damage", DAMAGE)
@pytest.mark.parametrize("finder", ["read", "scrub"])
def test_the_store_falls_back_to_the_older_snapshot(tmp_path, damage, finder):
    with closing(SnapshotStore.open(RealDisk(), str(tmp_path))) as store:
        put(store, 10), put(store, 20)
        DAMAGE[damage](tmp_path / "0000000000000020.snapshot")
        if finder == "read":
            assert store.read(20, 0, 1 << 20) == (b"", 0)
        else:
            list(store.scrub())
        assert store.newest == info_of(10)
