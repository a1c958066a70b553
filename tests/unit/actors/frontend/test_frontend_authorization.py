"""The frontend authorizes each request by role, and fails pending requests when credentials are revoked."""

import logging

import pytest

from tests.unit.actors import frontend_harness
from tests.unit.fake_bus import run_batch
from zraft.auth.access import Access
from zraft.auth.audit import LOG_EVERY_MS
from zraft.auth.connection import connection_of
from zraft.messages import AccessDigest, AccessListUpdate, ClientRights, Propose, Read, Responses, StatusResponse, Watch
from zraft.protocol.codec import Op, pack_batch, pack_command
from zraft.protocol.kinds import LimitClass, RequestKind, Role
from zraft.protocol.wire.clients import ResponseStatus, pack_requests

KEYS = {"reader": "r" * 40, "writer": "w" * 40}
READER, WRITER = (connection_of(b"\0" + key[:4].encode(), f"{key}10.0.0.1") for key in KEYS.values())
ROLES = {
    KEYS["reader"]: ClientRights("reader", int(Role.READ)),
    KEYS["writer"]: ClientRights("writer", int(Role.WRITE)),
}


class Scene(frontend_harness.FrontendHarness):
    def __init__(self):
        super().__init__(auth=True)

    def ask(self, client, *kinds):
        requests = [(number, int(kind), b"body") for number, kind in enumerate(kinds, 1)]
        return [message for _, message in super().ask(*requests, client=client)]

    def set_access_list(self, clients):
        run_batch(self.actor, ("authenticator", AccessListUpdate(clients)))
        return [message for _, message in self.context.taken()]

    def answers(self, client):
        return [(number, status) for number, status, _ in super().answers(client)]


@pytest.fixture
def scene():
    scene = Scene()
    scene.set_access_list(ROLES)
    return scene


def test_consensus_gets_a_digest_that_differs_exactly_if_the_rights_do(scene):
    writer = ROLES[KEYS["writer"]]
    changes = ({"role": int(Role.READ)}, {"name": "other"}, {"prefixes": (b"a",)}, {"read_prefixes": (b"a",)})
    lists = [ROLES, {}, *({**ROLES, KEYS["writer"]: writer._replace(**each)} for each in changes)]
    digests = [message.digest for each in lists for message in scene.set_access_list(each)]
    assert len(set(digests)) == len(lists)
    assert scene.set_access_list(dict(reversed(ROLES.items()))) == [AccessDigest(digests[0])]


def test_a_restarted_consensus_gets_the_digest_again(scene):
    assert ("consensus", AccessDigest(scene.actor.access.digest)) in scene.restarted("consensus")


def test_each_request_in_a_frame_is_authorized_separately(scene):
    sent = scene.ask(READER, RequestKind.WRITE, RequestKind.READ, RequestKind.MEMBERS, RequestKind.PING)
    assert [type(message) for message in sent] == [Read]
    refused = ResponseStatus.FORBIDDEN
    assert scene.answers(READER) == [(1, refused), (3, refused), (4, ResponseStatus.OK)]


def test_requests_get_busy_until_the_access_list_arrives():
    scene = Scene()
    assert scene.ask(WRITER, RequestKind.WRITE, RequestKind.PING) == []
    assert scene.answers(WRITER) == [(1, ResponseStatus.BUSY), (2, ResponseStatus.BUSY)]


def test_revoking_credentials_fails_pending_requests(scene):
    sent = scene.ask(WRITER, RequestKind.READ, RequestKind.WRITE, RequestKind.WATCH, RequestKind.STATUS)
    tokens = [item[0] for message in sent if type(message) in (Propose, Read, Watch) for item in message[0]]
    assert len(tokens) == 3
    scene.ask(READER, RequestKind.WATCH)
    scene.set_access_list({KEYS["reader"]: ROLES[KEYS["reader"]], "n" * 40: ClientRights("writer", int(Role.ADMIN))})
    assert sorted(scene.answers(WRITER)) == [
        (1, ResponseStatus.FORBIDDEN),
        (2, ResponseStatus.UNKNOWN),  # it may be applied
        (3, ResponseStatus.FORBIDDEN),
        (4, ResponseStatus.FORBIDDEN),
    ]
    assert scene.answers(READER) == []
    responses = Responses(tuple((token, ResponseStatus.OK, b"secret") for token in tokens))
    run_batch(scene.actor, ("consensus", responses), ("consensus", StatusResponse(4, {})))
    assert scene.port.sent == []
    load, watch_load = map(scene.actor.pending.limits.get, (LimitClass.DATA, LimitClass.WATCH))
    assert (load.count, load.size_bytes, watch_load.count) == (0, 0, 1)


def test_changing_prefixes_makes_pending_requests_retry(scene):
    scene.ask(WRITER, RequestKind.READ, RequestKind.WRITE, RequestKind.WATCH, RequestKind.STATUS)
    restricted = ROLES | {KEYS["writer"]: ClientRights("writer", int(Role.WRITE), (b"app/",), ())}
    scene.set_access_list(restricted)
    assert scene.answers(WRITER) == [(1, ResponseStatus.BUSY), (2, ResponseStatus.UNKNOWN), (3, ResponseStatus.BUSY)]
    scene.ask(WRITER, RequestKind.READ)
    scene.set_access_list(restricted)
    assert scene.answers(WRITER) == []


COMPACTION = pack_command(1, 1, 0, Op.FORGET, (7,))
LOGGED = ["audit: writer at 10.0.0.1 requested history compaction: revision 7"]
RESTRICTED = {KEYS["writer"]: ClientRights("writer", int(Role.WRITE), (b"app/",), ())}


@pytest.mark.parametrize(
    ("clients", "body", "logged"),
    [
        pytest.param(ROLES, COMPACTION, LOGGED, id="alone"),
        pytest.param(
            ROLES, pack_batch(1, 1, 0, [(Op.SET, b"k", b"v"), (Op.FORGET,), (Op.FORGET, 7)]), LOGGED, id="batch"
        ),
        pytest.param(ROLES, pack_command(1, 1, 0, Op.FORGET, (b"value",)), [], id="malformed"),
        pytest.param(RESTRICTED, COMPACTION, [], id="denied later"),
    ],
)
def test_history_compaction_is_audited(caplog, clients, body, logged):
    scene = Scene()
    scene.set_access_list(clients)
    with caplog.at_level(logging.INFO, "zraft.auth.audit"):
        scene.actor.receive_frames("clients", [(WRITER, pack_requests([(1, RequestKind.COMMAND, body)]))])
    assert caplog.messages == logged


def test_one_client_cannot_suppress_the_denials_of_another(caplog):
    access = Access(logging.getLogger(__name__))
    access.set_clients(ROLES)
    for client, now_ms in ((READER, 0), (READER, 1), (WRITER, 2), (READER, LOG_EVERY_MS)):
        access.authorize(client, [(1, RequestKind.MEMBERS, b"")], now_ms)
    assert [message.split()[1] for message in caplog.messages] == ["reader", "writer", "reader"]
    assert "1 more refused" in caplog.messages[-1]
