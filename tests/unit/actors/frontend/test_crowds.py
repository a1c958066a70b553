"""When a node advises its clients to spread, and which requests it accepts as a follower's."""

import pytest

from tests.unit.actors.frontend_harness import CLUSTER, DONE, INVALID, OK, PING, READ, FrontendHarness
from zraft.actors.frontend.actor import APPLIER_WORKS_MS, SWEEP_INTERVAL_MS
from zraft.actors.frontend.crowds import CROWD, LASTING_CROWD, READS_LAST_MS, Crowds
from zraft.messages import Endpoints, LeaderChanged, Responses
from zraft.protocol.codec import Query, encode_query
from zraft.protocol.kinds import RequestKind
from zraft.protocol.permissions import Permissions
from zraft.protocol.spreading import follower_may_serve
from zraft.protocol.wire.clients import (
    CROWD_OF_READS,
    CROWD_OF_WATCHES,
    WATCH_MS,
    WHAT_IS_PENDING,
    ResponseStatus,
    cluster_text,
    unpack_ids,
)

HEADING = 0, CLUSTER, cluster_text(7).encode()
GET = encode_query(Query.GET, b"k")
STREAM, PARTIAL = RequestKind.STREAM, ResponseStatus.PARTIAL


def respond_to_all(scene, status):
    scene.say("applier", Responses(tuple((token, status, DONE) for token in scene.actor.pending.by_token)))


def leader():
    scene = FrontendHarness()
    scene.say("consensus", Endpoints((), 7), LeaderChanged("n1"))
    return scene


@pytest.mark.parametrize(("kind", "status", "flag"), [(READ, OK, CROWD_OF_READS), (STREAM, PARTIAL, CROWD_OF_WATCHES)])
@pytest.mark.parametrize("others", [CROWD - 2, CROWD])
def test_the_advice_joins_the_response_to_a_frame_that_names_the_cluster(kind, status, flag, others):
    scene = leader()
    for number in range(others - 1):
        scene.ask((1, kind, GET), client=b"other %d" % number)
    scene.ask((1, kind, GET), client=b"plain")
    if kind == STREAM:
        respond_to_all(scene, PARTIAL)
    scene.port.sent.clear()
    scene.ask(HEADING, (1, kind, GET))
    assert not scene.port.sent
    respond_to_all(scene, status)
    assert scene.answers() == [(1, status, DONE)] + [(0, OK, bytes([flag]))] * (others == CROWD)
    assert scene.answers(b"plain") == [(1, status, DONE)]


@pytest.mark.parametrize(("waited_ms", "is_crowd"), [(0, True), (WATCH_MS, False)])
def test_watchers_are_a_crowd_only_if_they_are_woken(waited_ms, is_crowd):
    scene = leader()
    for number in range(2 * CROWD):
        scene.ask((1, RequestKind.WATCH, GET), client=b"other %d" % number)
    assert not scene.actor.crowds.advice
    scene.context.clock.now_ms += waited_ms
    respond_to_all(scene, OK)
    assert bool(scene.actor.crowds.advice) == is_crowd


def test_a_connection_is_advised_once_between_two_sweeps():
    scene, counts = leader(), []
    for number in range(CROWD):
        scene.ask((1, STREAM, GET), client=b"other %d" % number)
    respond_to_all(scene, PARTIAL)
    for pause_ms in (0, 0, SWEEP_INTERVAL_MS):
        scene.context.clock.now_ms += pause_ms
        scene.ask(HEADING, (1, PING, b""))
        counts.append(len(scene.answers()))
    assert counts == [2, 1, 2]


def test_one_connection_is_no_crowd():
    crowds = Crowds()
    crowds.measure(100 * CROWD, 1, True, 1)
    assert not crowds.advice


def test_a_smaller_crowd_lasts_until_it_ends():
    crowds, advice = Crowds(), []
    for step, reads in enumerate((LASTING_CROWD, CROWD, LASTING_CROWD, LASTING_CROWD, 0, 0, LASTING_CROWD)):
        crowds.measure(reads, 2, True, step * (READS_LAST_MS - 1))
        advice.append(bool(crowds.advice))
    assert advice == [False, True, True, True, True, False, False]


@pytest.mark.parametrize(
    ("kind", "query"),
    [
        (RequestKind.READ_ANY, encode_query(Query.QUEUES, b"", b"", b"", 10)),
        (RequestKind.READ_ANY, encode_query(Query.LEASE, 1)),
        (RequestKind.READ_ANY, b""),
        (RequestKind.WATCH_ANY, encode_query(Query.AVAILABLE, b"jobs", 100, False)),
    ],
)
def test_a_query_that_only_the_leader_can_answer_is_rejected(kind, query):
    scene = leader()
    assert not scene.ask((1, kind, query))
    assert scene.answers()[0][:2] == (1, INVALID)


@pytest.mark.parametrize("header", [b"", Permissions("web", (b"k",), ()).header])
@pytest.mark.parametrize("keys", [1, 100])
def test_a_query_is_recognized_whatever_its_length_and_permissions(header, keys):
    assert follower_may_serve(READ, header + encode_query(Query.VALUES, 1, 1000, *[b"k"] * keys))
    assert not follower_may_serve(READ, header + encode_query(Query.LEASE, 1))


@pytest.mark.parametrize(("silent_ms", "listed"), [(0, [2]), (APPLIER_WORKS_MS, [])])
def test_a_follower_lists_its_own_reads_as_pending_only_while_it_serves_any(silent_ms, listed):
    scene = FrontendHarness()
    scene.ask((1, RequestKind.READ_ANY, GET), (2, RequestKind.READ_ANY, GET), (3, READ, GET))
    scene.say("applier", Responses(((next(iter(scene.actor.pending.by_token)), OK, DONE),)))
    scene.context.clock.now_ms += silent_ms
    scene.ask((4, PING, WHAT_IS_PENDING))
    assert list(unpack_ids(scene.answers()[-1][2])) == listed
