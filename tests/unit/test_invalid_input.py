"""Argument checks and parsers that no test of a whole feature gives invalid input."""

from datetime import datetime, timezone

import pytest

import zraft
from tests.unit.statemachine.driver import User
from zraft.node.faults.state import parse_fault
from zraft.node.offline.backup_stamp import Stamp, read_header, stamped
from zraft.protocol.codec import CodecError, Op, Query, ResultCode, encode_query
from zraft.protocol.txn_schema import Put
from zraft.raft.change import is_finalize_upgrade, requested_revision
from zraft.statemachine import leases
from zraft.storage.errors import CorruptSnapshot
from zraft.storage.snapshots.format import SnapshotEncoder, SnapshotHeader


@pytest.mark.parametrize(
    ("method", "argument", "error", "word"),
    [
        ("set_members", "n1", TypeError, "list"),
        ("advance_revision", "7", zraft.InvalidRequest, "integer"),
        ("revoke_leases", None, TypeError, "owner"),
    ],
)
def test_the_client_rejects_an_argument_of_the_wrong_type(method, argument, error, word):
    with zraft.Client(["tcp://127.0.0.1:1"], credentials="") as client, pytest.raises(error, match=word):
        getattr(client, method)(argument)


@pytest.mark.parametrize(
    ("query", "word"),
    [((Query.READ, 0), "max_bytes"), ((Query.LEASES, None, 9, ""), "owner"), ((Query.LEASES, "1", 9), "lease")],
)
def test_a_malformed_query_is_rejected(query, word):
    with pytest.raises(CodecError, match=word):
        encode_query(*query)


def test_the_keys_of_a_lease_must_fit_into_a_response(monkeypatch):
    monkeypatch.setattr(leases, "MAX_LISTED_BYTES", 3)
    user = User(level=4)
    user.do(Op.GRANT, 1, 60_000), user.transact([], (Put(b"long", b"", 1),))
    code, text = user.query(Query.LEASE, 1)
    assert code != ResultCode.OK and "by prefix" in text


@pytest.mark.parametrize("data", [b"", b"{", b"\xff"])
def test_a_membership_request_that_is_not_json_is_no_special_request(data):
    assert (is_finalize_upgrade(data), requested_revision(data)) == (False, None)


@pytest.mark.parametrize("ms", [b"-1", b"1.5", b"true"])
def test_a_stall_needs_a_valid_duration(ms):
    with pytest.raises(zraft.InvalidRequest, match="ms: "):
        parse_fault(b'{"op": "stall-actor", "actor": "applier", "ms": %s}' % ms)


@pytest.mark.parametrize("config", [b"", b"[]"])
def test_a_snapshot_with_a_malformed_membership_gets_no_stamp(config):
    with pytest.raises(CorruptSnapshot, match="membership"):
        stamped(SnapshotHeader(1, 1, config), Stamp(datetime.now(timezone.utc), "n1", False, ""))


def test_a_backup_that_ends_in_its_header_is_corrupt(tmp_path):
    (tmp_path / "b").write_bytes(SnapshotEncoder(SnapshotHeader(1, 1, b"{}")).begin()[:-1])
    with pytest.raises(CorruptSnapshot, match="truncated"):
        read_header(tmp_path / "b")
