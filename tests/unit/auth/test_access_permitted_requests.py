"""The table of permitted requests, against the frontend's authorization and a state machine."""

import logging
from functools import partial

import pytest

from tests.permitted_requests import (
    COMMAND_KINDS,
    COMMANDS,
    LEASE_OWNERS,
    OPERATIONS,
    OTHER_KINDS,
    QUERIES,
    READ_KINDS,
    SECRET,
    SHARED,
    SPARE,
    STORED,
    RawSession,
)
from zraft.auth.access import Access
from zraft.auth.connection import connection_of
from zraft.messages import ClientRights
from zraft.protocol.codec import Op, Query, encode_command
from zraft.protocol.kinds import RequestKind as Kind
from zraft.protocol.kinds import Role
from zraft.protocol.levels import HIGHEST_LEVEL
from zraft.protocol.permissions import Permissions
from zraft.protocol.spreading import ANY_NODE, SPREAD_KINDS
from zraft.protocol.txn_schema import Operation
from zraft.protocol.wire.clients import ResponseStatus
from zraft.statemachine.machine import StateMachine

CLIENTS = [
    ("admin", Role.ADMIN),
    ("app", Role.WRITE, (b"app/",), (b"cfg/",)),
    ("other", Role.WRITE, (b"app/",), ()),
    ("reader", Role.READ, (b"app/",), ()),
]


class Node:
    """Executes the commands and queries that pass authorization. Other authorized requests get an empty response."""

    def __init__(self):
        self.machine, self.access = StateMachine(), Access(logging.getLogger(__name__))
        self.machine.skip(1, 0, HIGHEST_LEVEL)
        self.access.set_clients({client[0].ljust(40): ClientRights(*client) for client in CLIENTS})

    def send(self, name, kind, body):
        connection = connection_of(bytes(5), name.ljust(40))
        allowed, denials = self.access.authorize(connection, [(1, kind, body)], 0)
        [(_, kind_or_status, body)] = [*allowed, *denials]
        if denials:
            return kind_or_status, body
        result = b""
        if kind in COMMAND_KINDS:
            result = self.machine.apply(self.machine.last_applied + 1, 0, body)
        elif kind in (*READ_KINDS, *SPREAD_KINDS, Kind.WATCH, Kind.STREAM, Kind.FEED):
            result = self.machine.query(body)
        return self.access.audit_response(connection, kind, ResponseStatus.OK, result, 0)

    def connect(self, name="app"):
        return RawSession(partial(self.send, name))

    def write(self, name, *command):
        client = self.connect(name)
        client.check(True, Kind.COMMAND, client.session, 1, 0, *command)


@pytest.fixture
def node():
    node = Node()
    for lease, name in (LEASE_OWNERS | {SPARE: "app"}).items():
        node.write(name, Op.GRANT, lease, 3_600_000)
    for key, value in STORED.items():
        node.write("admin", Op.SET, key, value)
    node.write("admin", Op.TRANSACTION, (), [(Operation.PUT, b"z/leased", SECRET, SHARED)], ())
    return node


def test_everything_has_a_row():
    # The ones named here have tests of their own. Every raw frame starts with CLUSTER.
    named = {*SPREAD_KINDS, Kind.WATCH, Kind.STREAM, Kind.FEED, Kind.CLUSTER, Kind.FORWARD}
    assert {*COMMAND_KINDS, *READ_KINDS, *OTHER_KINDS, *named} == set(Kind)
    assert {*COMMANDS, Op.OPEN_SESSION, Op.CLOSE_SESSION, Op.BATCH} == set(Op)
    assert set(QUERIES) == set(Query)
    assert set(OPERATIONS) == set(Operation)


@pytest.mark.parametrize("kind", COMMAND_KINDS)
def test_commands(node, kind):
    node.connect().check_commands(kind)


@pytest.mark.parametrize("op", COMMANDS)
def test_each_command_of_a_batch_is_checked_alone(node, op):
    node.connect().check_batch(op)


@pytest.mark.parametrize("kind", [*READ_KINDS, Kind.READ_ANY])
def test_queries(node, kind):
    node.connect().check_queries(kind)


def test_watches(node):
    node.connect().check_watches()


def test_watches_on_a_follower(node):
    RawSession(lambda kind, body: node.send("app", ANY_NODE.get(kind, kind), body)).check_watches()


def test_a_malformed_watch_is_invalid(node):
    assert node.send("app", Kind.WATCH, b"\xc0")[0] == ResponseStatus.INVALID


def test_other_request_kinds(node):
    assert {kind: node.send("app", kind, b"")[0] for kind in OTHER_KINDS} == OTHER_KINDS
    assert node.send("app", 99, b"")[0] == ResponseStatus.FORBIDDEN


@pytest.mark.parametrize("name", ["other", "admin"])
def test_sessions_of_others_are_invisible(node, name):
    node.connect().check_isolation_from(node.connect(name))


@pytest.mark.parametrize("name", ["app", "admin"])
def test_a_client_cannot_claim_an_owner(node, name):
    body = Permissions("other", (b"z/",), ()).header + encode_command(0, 0, 0, Op.OPEN_SESSION)
    assert node.send(name, Kind.WRITE, body)[0] == ResponseStatus.INVALID


@pytest.mark.parametrize("kind", COMMAND_KINDS)
def test_a_reader_cannot_write_to_its_prefix(node, kind):
    assert node.send("reader", kind, encode_command(0, 0, 0, Op.OPEN_SESSION))[0] == ResponseStatus.FORBIDDEN
