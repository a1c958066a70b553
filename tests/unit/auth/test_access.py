"""Authorization: every request kind requires a role, and clients are limited to their role."""

import logging
import re

import pytest

from tests.wording import mentions
from zraft.auth.access import Access
from zraft.auth.connection import address_of, connection_of, identity_of, key_of, user_id
from zraft.messages import ClientRights
from zraft.protocol.codec import ResultCode, encode_result
from zraft.protocol.kinds import RequestKind, Role
from zraft.protocol.permissions import MARKER
from zraft.protocol.wire.clients import ResponseStatus

IDENTITY = b"\0abcd"
LOG = logging.getLogger("test")


def key(role):
    return (role.word * 10)[:40]


def connection(role, address="10.1.2.3"):
    return connection_of(IDENTITY, user_id(key(role), address).decode())


@pytest.fixture
def access():
    access = Access(LOG)
    access.set_clients({key(role): ClientRights(f"my {role.word}", int(role)) for role in Role})
    return access


def test_every_kind_of_request_has_a_role():
    """A new request kind must be assigned a role here."""
    kinds = {role: {kind.name for kind in RequestKind if kind.role == role} for role in Role}
    assert kinds == {
        Role.READ: {
            "READ",
            "READ_IN_TERM",
            "READ_HERE",
            "TERM",
            "WATCH",
            "STREAM",
            "READ_ANY",
            "WATCH_ANY",
            "STREAM_ANY",
            "FEED",
            "FEED_ANY",
            "PING",
            "ENDPOINTS",
            "STATUS",
            "CLUSTER",
            "FORWARD",
        },
        Role.WRITE: {"WRITE", "COMMAND"},
        Role.ADMIN: {"TRANSFER", "CHAOS", "COMPACT", "SNAPSHOT", "MEMBERS", "BACKUP_SAVED", "QUOTA"},
    }


def test_a_connection_id_has_identity_public_key_and_address():
    name = connection(Role.WRITE, "fe80::1")
    assert (identity_of(name), key_of(name), address_of(name)) == (IDENTITY, key(Role.WRITE).encode(), "fe80::1")


@pytest.mark.parametrize("identity", [b"", b"abcde", b"\0abc", b"mine", b"\0abcdefgh"])
def test_a_client_cannot_choose_its_identity(identity):
    assert connection_of(identity, "x") == b""


@pytest.mark.parametrize("kind", RequestKind)
@pytest.mark.parametrize("role", Role)
def test_each_role_is_authorized_for_exactly_its_request_kinds(access, role, kind):
    allowed, denials = access.authorize(connection(role), [(7, int(kind), b"body")], 0)
    if role >= kind.role:
        assert (allowed, denials) == (((7, kind, b"body"),), [])
    else:
        assert allowed == ()
        ((request_id, status, text),) = denials
        assert (request_id, status) == (7, ResponseStatus.FORBIDDEN)
        assert text.decode() == f"this needs the role {kind.role.word}; my {role.word} has the role {role.word}"


def test_an_unknown_request_kind_requires_admin(access):
    assert access.authorize(connection(Role.WRITE), [(1, 99, b"")], 0)[0] == ()
    assert access.authorize(connection(Role.ADMIN), [(1, 99, b"")], 0)[0] == ((1, 99, b""),)


def test_requests_get_busy_until_the_access_list_is_loaded():
    requests = [(0, RequestKind.CLUSTER, b""), (1, RequestKind.READ, b"")]
    allowed, denials = Access(LOG).authorize(connection(Role.ADMIN), requests, 0)
    assert (allowed, denials) == ((), [(1, ResponseStatus.BUSY, b"")])


def test_revoked_credentials_are_denied_even_if_the_name_is_reused(access):
    access.set_clients({key(Role.READ): ClientRights("my write", int(Role.WRITE))})
    allowed, denials = access.authorize(
        connection(Role.WRITE), [(1, RequestKind.READ, b""), (2, RequestKind.PING, b"")], 0
    )
    assert allowed == ()
    assert [refusal[:2] for refusal in denials] == [(1, ResponseStatus.FORBIDDEN), (2, ResponseStatus.FORBIDDEN)]
    assert mentions(denials[0][2].decode(), "not in ... access list")


def test_revocation_cancels_pending_requests(access):
    who = connection(Role.WRITE)
    assert access.withdraw(who, RequestKind.WATCH) is None
    access.set_clients({})
    assert access.withdraw(who, RequestKind.WATCH)[0] == ResponseStatus.FORBIDDEN
    assert access.withdraw(who, RequestKind.WRITE) == (ResponseStatus.UNKNOWN, b"")  # it may have been applied


def test_refusals_are_logged_once_a_second(access, caplog):
    for now_ms in (1000, 1001, 1999, 2000):
        access.authorize(connection(Role.READ), [(1, RequestKind.WRITE, b"")], now_ms)
    first, second = caplog.messages
    assert mentions(first, "refused my read ... 10.1.2.3 ... role write ... role read") and "more" not in first
    assert mentions(second, f"{first} ... 2 more")


PREFIXES = {"unrestricted": (), "wide": ((b"a", b"b"), ()), "narrow": ((b"a",), ()), "read-only": ((b"a",), (b"b",))}


@pytest.mark.parametrize("after", PREFIXES)
@pytest.mark.parametrize("before", PREFIXES)
def test_pending_requests_are_checked_again_if_their_prefixes_change(access, before, after):
    for prefixes in (before, after):
        access.set_clients({key(Role.WRITE): ClientRights("app", int(Role.WRITE), *PREFIXES[prefixes])})
    kinds = (RequestKind.WATCH, RequestKind.READ, RequestKind.WRITE, RequestKind.STATUS)
    responses = [access.withdraw(connection(Role.WRITE), kind) for kind in kinds]
    if after in (before, "unrestricted"):
        assert responses == [None] * 4
    else:
        assert responses == [
            (ResponseStatus.BUSY, b""),
            (ResponseStatus.BUSY, b""),
            (ResponseStatus.UNKNOWN, b""),
            None,
        ]


def test_refusals_are_counted_from_the_last_message(access, caplog):
    for now_ms in (0, 1, 2, 3, 1007, 2006, 2007, 5000):
        access.authorize(connection(Role.READ), [(1, RequestKind.WRITE, b""), (2, RequestKind.COMMAND, b"")], now_ms)
    assert all("role write" in message for message in caplog.messages)
    assert [re.findall(r"(-?\d+) more", message) for message in caplog.messages] == [[], ["7"], ["3"], ["1"]]


@pytest.mark.parametrize("kind", RequestKind)
def test_unknown_clients_and_forged_headers_are_rejected_for_every_kind_that_has_a_response(access, caplog, kind):
    def statuses(access, body):
        return [status for _, status, _ in access.authorize(connection(Role.ADMIN), [(1, kind, body)], 0)[1]]

    count = int(kind != RequestKind.CLUSTER)
    assert statuses(Access(LOG), b"") == [ResponseStatus.BUSY] * count
    assert statuses(access, MARKER + b"rest") == [ResponseStatus.INVALID] * count
    assert statuses(access, b"\xff\xff") == []
    access.set_clients({})
    assert statuses(access, b"") == [ResponseStatus.FORBIDDEN] * count
    assert len(caplog.messages) == 2 * count


def test_the_role_of_a_connection_is_known_only_from_the_access_list(access):
    assert [access.role_of(connection(role)) for role in Role] == ["read", "write", "admin"]
    access.set_clients({})
    assert access.role_of(connection(Role.READ)) is Access(LOG).role_of(connection(Role.READ)) is None


@pytest.mark.parametrize("role", Role)
@pytest.mark.parametrize("kind", RequestKind)
def test_a_changed_role_cancels_only_the_pending_requests_that_it_no_longer_permits(access, role, kind):
    access.set_clients({key(Role.ADMIN): ClientRights("demoted", int(role))})
    assert (access.withdraw(connection(Role.ADMIN), kind) is None) == (role >= kind.role)


def test_denials_of_the_state_machine_are_logged_and_other_responses_pass(access, caplog):
    access.set_clients(
        {
            key(Role.WRITE): ClientRights("app", Role.WRITE, (b"a",), ()),
            key(Role.ADMIN): ClientRights("admin", Role.ADMIN),
        }
    )
    text = "permission denied: app needs more"
    denial = encode_result(ResultCode.BAD_COMMAND, text)
    for role, kind, body in [
        (Role.ADMIN, RequestKind.READ, denial),
        (Role.WRITE, RequestKind.STATUS, text.encode()),
        (Role.WRITE, RequestKind.READ, encode_result(ResultCode.OK, (denial,))),
    ]:
        assert access.audit_response(connection(role), kind, ResponseStatus.OK, body, 0) == (ResponseStatus.OK, body)
    assert caplog.messages == []
    batch, who = encode_result(ResultCode.OK, (encode_result(ResultCode.OK, 1), denial)), connection(Role.WRITE)
    assert access.audit_response(who, RequestKind.WRITE, ResponseStatus.OK, batch, 0) == (ResponseStatus.OK, batch)
    assert access.audit_response(who, RequestKind.READ, ResponseStatus.OK, denial, 1000) == (
        ResponseStatus.FORBIDDEN,
        text.encode(),
    )
    assert [text in message for message in caplog.messages] == [True, True]
