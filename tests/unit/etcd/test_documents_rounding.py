"""Revisions and lease IDs that a Lua client has rounded to 14 digits."""

import pytest

from zraft.etcd.documents import read_all
from zraft.etcd.errors import EtcdError
from zraft.etcd.rpc_pb2 import LeaseRevokeRequest, RangeRequest, TxnRequest, WatchRequest


def start_of(text, name="start_revision"):
    (request,) = read_all(f'{{"create_request": {{"{name}": {text}}}}}', WatchRequest)
    return request.create_request.start_revision


@pytest.mark.parametrize("first", [10**14, 1_798_236_837_487_000])
def test_a_watch_never_starts_after_the_revision_that_was_meant(first):
    for revision in range(first, first + 200):
        assert start_of(f"{revision:.14g}") <= revision


def test_a_watch_repeats_no_more_than_the_rounding_requires():
    assert start_of("1.7982368374874e+15") == 1_798_236_837_487_350
    assert start_of('"1.7982368374874e+15"', "startRevision") == 1_798_236_837_487_350


@pytest.mark.parametrize(
    ("text", "revision"),
    [
        ("1798236837487400", 1_798_236_837_487_400),
        ('"1798236837487361"', 1_798_236_837_487_361),
        ("1.798236837487361e15", 1_798_236_837_487_361),
        ("1798236837487361.0", 1_798_236_837_487_361),
        ("9e+13", 9 * 10**13),
    ],
)
def test_exact_revisions_are_unchanged(text, revision):
    assert start_of(text) == revision


@pytest.mark.parametrize(
    ("schema", "body"),
    [
        (RangeRequest, '{"revision": %s}'),
        (LeaseRevokeRequest, '{"ID": %s}'),
        (TxnRequest, '{"compare": [{"mod_revision": %s}]}'),
        (TxnRequest, '{"success": [{"request_put": {"lease": %s}}]}'),
    ],
)
def test_other_rounded_revisions_and_leases_are_rejected(schema, body):
    with pytest.raises(EtcdError, match=r"1\.7982368374874e\+15 is rounded"):
        next(read_all(body % "1.7982368374874e+15", schema))


def test_a_limit_need_not_be_exact():
    assert next(read_all('{"limit": 1e+15}', RangeRequest)).limit == 10**15
