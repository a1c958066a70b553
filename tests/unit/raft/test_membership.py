"""The encoding of CONFIG entries."""

import pytest

from zraft.raft.membership import Address, Membership

MEMBERS = Membership(77, {"n2": Address("tcp://b:1", "tcp://b:2"), "n1": Address("tcp://a:1", "tcp://a:2")})


def test_round_trip():
    assert Membership.decode(MEMBERS.encode()) == MEMBERS
    assert Membership.decode(MEMBERS.encode()).voters["n1"].peer == "tcp://a:2"


def test_the_encoding_does_not_depend_on_member_order():
    turned = Membership(77, dict(reversed(MEMBERS.voters.items())))
    assert turned.encode() == MEMBERS.encode()


@pytest.mark.parametrize("data", [b"", b"{}", b"[1]", b"\xff", b'{"cluster_id":1,"voters":{"a":{"client":"x"}}}'])
def test_malformed_data_is_rejected(data):
    with pytest.raises((ValueError, KeyError, TypeError)):
        Membership.decode(data)
