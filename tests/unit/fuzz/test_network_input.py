"""Mutated requests and peer messages get an error or are dropped. They never crash an actor."""

import json
import tracemalloc
from typing import get_type_hints

import msgpack
import pytest

from tests.unit.actors import frontend_harness, json_gateway_harness, monitor_harness, transport_harness
from tests.unit.fuzz.mutation import mutate, mutate_bytes
from tests.unit.statemachine.driver import User, chunks_of, restored
from tests.unit.statemachine.random_commands import Draw
from zraft.actors.json_gateway import FIELDS
from zraft.messages import PEER_MESSAGES, Entry
from zraft.protocol.codec import Op, Query, ResultCode, decode_result, encode_command, encode_query, pack_batch
from zraft.protocol.kinds import RequestKind
from zraft.protocol.levels import HIGHEST_LEVEL
from zraft.protocol.wire import clients, peers
from zraft.protocol.wire.values import WireError
from zraft.raft import Address, Membership
from zraft.raft.change import ChangeRejected, parse_change

pytestmark = pytest.mark.slow

ADDRESS = {"client": "tcp://127.0.0.1:7102", "peer": "tcp://127.0.0.1:7202"}
CHANGES = [
    {"op": "add", "id": "n2", "learner": True, **ADDRESS},
    {"op": "remove", "id": "n1"},
    {"op": "promote", "id": "n1"},
    {"op": "set", "voters": ["n1", "n2"], "nodes": {"n2": ADDRESS}},
]
BODIES = {
    RequestKind.WRITE: encode_command(1, 1, 0, Op.SET, b"k", b"v"),
    RequestKind.COMMAND: encode_command(1, 1, 0, Op.RENEW, (1, 2)),
    RequestKind.TRANSFER: b"n2",
    RequestKind.CHAOS: b'{"op": "kill-actor", "actor": "consensus", "boundary": 1}',
    RequestKind.COMPACT: b'{"revision": 1}',
    RequestKind.SNAPSHOT: b'{"index": 0, "offset": 0}',
    RequestKind.MEMBERS: json.dumps(CHANGES[0]).encode(),
    RequestKind.CLUSTER: clients.cluster_text(7).encode(),
}


def peer_message(rng):
    kind = rng.choice(PEER_MESSAGES)
    samples = {int: rng.randrange(9), bool: True, bytes: b"data", str: ADDRESS["peer"]}
    fields = [samples.get(hint, (Entry(1, 2, 0, b"data"),)) for hint in get_type_hints(kind).values()]
    return peers.pack_peer(kind(*fields), peers.EntriesCache())


def test_client_frames(fuzz):
    def case(rng):
        scene, kind = frontend_harness.FrontendHarness(), rng.choice(list(RequestKind))
        body = BODIES.get(kind, encode_query(Query.GET, b"k"))
        scene.frames((frontend_harness.B, mutate(rng, clients.pack_requests([(1, kind, body)]))))
        scene.ask((2, kind, mutate(rng, body)), client=frontend_harness.B)
        scene.ask((3, RequestKind.PING, b""))
        assert scene.answers() == [(3, frontend_harness.OK, b"")]

    fuzz(case, 600)


@pytest.mark.parametrize(
    ("unpack", "data"),
    [
        (clients.unpack_responses, clients.pack_responses(1, [(1, 0, b"result")])),
        (clients.unpack_chunk, clients.pack_chunk(1, 0, 4, b"data")),
        (clients.unpack_term_report, clients.pack_term_report(clients.TermReport(1, 2, 3))),
        (clients.split_condition, clients.pack_condition(clients.TermCondition(1, 2, (3, 4)))),
    ],
    ids=["frame", "chunk", "statement", "condition"],
)
def test_responses(fuzz, unpack, data):
    fuzz(lambda rng: unpack(mutate(rng, data)), 300, WireError)


def test_peer_messages(fuzz):
    fuzz(lambda rng: peers.unpack_peer(mutate(rng, peer_message(rng))), 1000, WireError)


def test_peer_frames(fuzz):
    def case(rng):
        scene, body = transport_harness.TransportHarness(), peer_message(rng)
        receiver, part = rng.choice(("n1", "")), rng.choice(((), (100, 0, len(body))))
        frame = peers.PeerFrame(transport_harness.CLUSTER, "n2", 22, "tcp://two", receiver, 0, (body,), 2, part)
        scene.frames(mutate(rng, peers.pack_peer_frame(frame)))
        assert scene.frames(transport_harness.frame(b"next"))

    fuzz(case, 600)


@pytest.mark.parametrize("unpack", [clients.unpack_requests, peers.unpack_peer_frame])
def test_a_frame_of_tiny_arrays_is_rejected_before_it_fills_the_memory(unpack):
    frame = msgpack.packb([[[[0]]] * 1000] * 300)
    tracemalloc.start()
    try:
        with pytest.raises(WireError):
            unpack(frame)
        assert tracemalloc.get_traced_memory()[1] < 10 * len(frame)
    finally:
        tracemalloc.stop()


@pytest.mark.thorough
def test_commands_and_queries_leave_a_state_that_can_be_restored(fuzz):
    def case(rng):
        user = User(rng.randint(1, HIGHEST_LEVEL))
        draw = Draw(rng, 0, 3)
        for _ in range(4):
            user.do(*draw.command())
            user.number += 2
            envelope = user.session, user.number - 1, 0
            commands = [draw.command(), *draw.sets(1)]
            data = pack_batch(*envelope, commands) if draw.flag() else encode_command(*envelope, *commands[0])
            assert user.raw(mutate(rng, data))[0] in list(ResultCode)
            read = Query.READ, 0, 1000, *draw.read()
            others = (
                rng.choice(list(Query)),
                *rng.choice(((), (b"a",), (2, True), (1, b"a", None), (b"a", None, 9, 99))),
            )
            for query in (read, others, draw.query()):
                assert decode_result(user.machine.query(mutate(rng, msgpack.packb(query))))[0] in list(ResultCode)
        assert restored(chunks_of(user.machine)).state_hash == user.machine.state_hash

    fuzz(case, 150)


def test_membership_changes(fuzz):
    members = Membership(1, {"n1": Address("tcp://127.0.0.1:7101", "tcp://127.0.0.1:7201")})
    fuzz(lambda rng: parse_change(members, mutate(rng, json.dumps(rng.choice(CHANGES)).encode())), 500, ChangeRejected)


def test_every_json_line_gets_one_response(fuzz):
    def case(rng):
        scene = json_gateway_harness.JsonGatewayHarness()
        op, names = rng.choice(list(FIELDS.items()))
        line = mutate(rng, json.dumps({"op": op, "id": [1], **dict.fromkeys(names, "text")}).encode())
        line = line.replace(b"\n", b" ")
        cut = rng.randint(0, len(line))
        scene.bytes_in((1, b" " + line[:cut]), (1, line[cut:] + b"\n"))
        scene.clock.now_ms += 60_000  # valid requests time out, because no leader responds
        scene.bytes_in()
        assert [bool(response["error"]) for response in scene.responses()] == [True] * bool(line.strip())

    fuzz(case, 600)


def test_every_http_request_gets_one_response(fuzz):
    def case(rng):
        scene = monitor_harness.MonitorHarness()
        scene.send(mutate_bytes(rng, b"GET /readyz?verbose HTTP/1.1\r\nHost: n1\r\n\r\n") or b"G")
        if not scene.tcp.finished:
            scene.send(b"")
        scene.say()
        assert scene.answer()[0] in (200, 404, 405, 431)
        assert not scene.actor.requests and not scene.actor.asked

    fuzz(case, 400)
