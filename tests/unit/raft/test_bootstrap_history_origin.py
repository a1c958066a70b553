"""A snapshot's configuration tells where its revisions last jumped."""

import pytest

from zraft.protocol.limits import INDEX_JUMP
from zraft.raft.bootstrap import history_origin
from zraft.raft.membership import Membership

REVISION = 5_000
RESTORED = INDEX_JUMP + 10

CASES = {
    "never restored": ({"epoch": 9_000}, 10, 0),
    "never restored, with a long log": ({"epoch": 9_000}, RESTORED, 0),
    "advanced": ({"epoch": 9_000, "base_revision": 100}, 10, 99),
    "restored": ({"epoch": 3_000}, RESTORED, 2_999),
    "just restored": ({"epoch": REVISION}, RESTORED, REVISION - 1),
    "restored with small revisions": ({"epoch": 9_000, "base_revision": 100}, RESTORED, 99),
    "restored and advanced": ({"epoch": 3_000, "base_revision": 4_000}, RESTORED, 3_999),
    "restored and advanced to a past revision": ({"epoch": 3_000, "base_revision": 100}, RESTORED, 2_999),
    "restored but not bootstrapped": ({"epoch": 9_000, "provisional_id": 7}, RESTORED, REVISION),
    "founded by 0.2.0": ({}, 10, 0),
    "restored by 0.2.0": ({}, RESTORED, REVISION),
}


@pytest.mark.parametrize(("fields", "index", "origin"), CASES.values(), ids=CASES)
def test_history_origin(fields, index, origin):
    assert history_origin(Membership(7, {}, **fields).encode(), index, REVISION) == origin
