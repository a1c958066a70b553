"""Roles: every kind of request has one, and each client may ask what its role allows and nothing else."""

import logging

import pytest

from zraft.auth.access import Access
from zraft.auth.connection import address_of, connection_of, identity_of, key_of, user_id
from zraft.auth.roles import NEEDED, Role
from zraft.wire import ReplyStatus, RequestKind

IDENTITY = b"\0abcd"
LOG = logging.getLogger("test")


def key(role):
    return (role.word * 10)[:40]


def connection(role, address="10.1.2.3"):
    return connection_of(IDENTITY, user_id(key(role), address).decode())


@pytest.fixture
def access():
    access = Access(LOG)
    access.set_clients({key(role): (f"my {role.word}", int(role)) for role in Role})
    return access


def test_every_kind_of_request_has_a_role():
    """Whoever adds a kind decides here who may ask for it."""
    kinds = {role: {kind.name for kind, needed in NEEDED.items() if needed == role} for role in Role}
    assert kinds == {
        Role.READ: {"READ", "READ_IN_TERM", "READ_HERE", "TERM", "WATCH", "PING", "ENDPOINTS", "STATUS", "CLUSTER"},
        Role.WRITE: {"WRITE", "COMMAND"},
        Role.ADMIN: {"TRANSFER", "CHAOS", "COMPACT", "SNAPSHOT", "MEMBERS"},
    }


def test_a_connection_tells_who_it_is():
    name = connection(Role.WRITE, "fe80::1")
    assert (identity_of(name), key_of(name), address_of(name)) == (IDENTITY, key(Role.WRITE).encode(), "fe80::1")


@pytest.mark.parametrize("identity", [b"", b"abcde", b"\0abc", b"mine", b"\0abcdefgh"])
def test_a_client_cannot_choose_its_identity(identity):
    assert connection_of(identity, "x") == b""


@pytest.mark.parametrize("kind", RequestKind)
@pytest.mark.parametrize("role", Role)
def test_each_role_at_each_kind(access, role, kind):
    allowed, refusals = access.sort(connection(role), [(7, int(kind), b"body")], 0)
    if role >= NEEDED[kind]:
        assert (allowed, refusals) == (((7, kind, b"body"),), [])
    else:
        assert allowed == ()
        ((request_id, status, text),) = refusals
        assert (request_id, status) == (7, ReplyStatus.FORBIDDEN)
        assert text.decode() == f"this needs the role {NEEDED[kind].word}; my {role.word} has the role {role.word}"


def test_a_kind_of_a_later_version_needs_the_role_admin(access):
    assert access.sort(connection(Role.WRITE), [(1, 99, b"")], 0)[0] == ()
    assert access.sort(connection(Role.ADMIN), [(1, 99, b"")], 0)[0] == ((1, 99, b""),)


def test_before_the_clients_are_known_nobody_gets_anything():
    requests = [(0, RequestKind.CLUSTER, b""), (1, RequestKind.READ, b"")]
    allowed, refusals = Access(LOG).sort(connection(Role.ADMIN), requests, 0)
    assert (allowed, refusals) == ((), [(1, ReplyStatus.BUSY, b"")])


def test_a_removed_key_is_refused_even_if_the_name_is_there_again(access):
    access.set_clients({key(Role.READ): ("my write", int(Role.WRITE))})
    allowed, refusals = access.sort(connection(Role.WRITE), [(1, RequestKind.READ, b""), (2, RequestKind.PING, b"")], 0)
    assert allowed == ()
    assert [refusal[:2] for refusal in refusals] == [(1, ReplyStatus.FORBIDDEN), (2, ReplyStatus.FORBIDDEN)]
    assert b"does not know the key" in refusals[0][2]


def test_what_waits_is_withdrawn_with_the_key(access):
    who = connection(Role.WRITE)
    assert access.withdraw(who, RequestKind.WATCH) is None
    access.set_clients({})
    assert access.withdraw(who, RequestKind.WATCH)[0] == ReplyStatus.FORBIDDEN
    assert access.withdraw(who, RequestKind.WRITE) == (ReplyStatus.UNKNOWN, b"")  # it may have been applied


def test_refusals_are_logged_once_a_second(access, caplog):
    for now_ms in (1000, 1001, 1999, 2000):
        access.sort(connection(Role.READ), [(1, RequestKind.WRITE, b"")], now_ms)
    first, second = caplog.messages
    assert first == "refused my read at 10.1.2.3: this needs the role write; my read has the role read"
    assert second == f"{first} (2 more were refused since the last such line)"
