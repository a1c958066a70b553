"""Which copy a mirror accepts without a leader, if an endpoint does not always lead to the same node."""

from contextlib import nullcontext
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from zraft.client.values import Entries
from zraft.client.waiting import finish
from zraft.errors import PermissionDenied, Unavailable
from zraft.recipes.stale_copy import _check_credentials, _read_newest_copy
from zraft.recipes.waiting import Deadline

SURVEYED = {"node": "n1", "endpoint": "tcp://127.0.0.1:1", "store_id": "first", "revision": 20}


@pytest.mark.parametrize(
    ("revision", "store_id", "is_accepted"),
    [(20, "first", True), (21, "first", True), (19, "first", False), (20, "second", False)],
    ids=["as-surveyed", "newer", "read-from-a-lagging-node", "another-node"],
)
def test_a_copy_must_be_from_the_surveyed_node_and_as_new_as_its_status(revision, store_id, is_accepted):
    entries = Entries([], 0, False, revision)
    run, send = AsyncMock(return_value=entries), AsyncMock(return_value={"store_id": store_id})
    copy = finish(_read_newest_copy(SimpleNamespace(timeout=1, run=run, send=send), b"flags/", [SURVEYED], Deadline()))
    assert copy == ((entries, "n1") if is_accepted else None)


def test_the_next_newest_node_is_asked_if_one_refuses():
    entries, newest = Entries([], 0, False, 20), {**SURVEYED, "node": "n2", "revision": 30}
    run, send = AsyncMock(side_effect=[Unavailable("serves no stale reads"), entries]), AsyncMock(return_value=SURVEYED)
    client, statuses = SimpleNamespace(timeout=1, run=run, send=send), [{"node": "damaged"}, SURVEYED, newest]
    assert finish(_read_newest_copy(client, b"flags/", statuses, Deadline())) == (entries, "n1")


@pytest.mark.parametrize(
    ("other", "is_rejected"),
    [({"error": "status: tcp://127.0.0.1:2 cannot be reached"}, True), (SURVEYED, False)],
    ids=["down", "accepts"],
)
def test_a_rejected_handshake_counts_unless_another_node_accepts_the_credentials(other, is_rejected):
    with pytest.raises(PermissionDenied, match=":1 rejected") if is_rejected else nullcontext():
        _check_credentials([other, {"error": "status: tcp://127.0.0.1:1 rejected these credentials"}])
