"""Which copy a mirror accepts without a leader, if an endpoint does not always lead to the same node."""

from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from zraft.client.values import Entries
from zraft.client.waiting import finish
from zraft.recipes.stale_copy import _read_newest_copy

SURVEYED = {
    "node": "n1", "endpoint": "tcp://127.0.0.1:1", "store_id": "first", "members": [{"id": "n1"}], "revision": 20,
    "last_applied": 9, "commit_index": 9, "last_index": 9, "snapshot_index": 0,
}  # fmt: skip


@pytest.mark.parametrize(
    ("revision", "store_id", "is_accepted"),
    [(20, "first", True), (21, "first", True), (19, "first", False), (20, "second", False)],
    ids=["as-surveyed", "newer", "read-from-a-lagging-node", "another-node"],
)
def test_a_copy_must_be_from_the_surveyed_node_and_as_new_as_its_status(revision, store_id, is_accepted):
    entries = Entries([], 0, False, revision)
    client = SimpleNamespace(run=AsyncMock(return_value=entries), send=AsyncMock(return_value={"store_id": store_id}))
    assert finish(_read_newest_copy(client, b"flags/", [SURVEYED])) == ((entries, "n1") if is_accepted else None)
