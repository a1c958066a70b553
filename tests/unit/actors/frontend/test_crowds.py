"""When a node advises its clients to spread, and which requests it accepts as a follower's."""

import pytest

from tests.unit.actors.frontend_harness import CLUSTER, DONE, INVALID, OK, PING, READ, FrontendHarness
from zraft.actors.frontend.actor import APPLIER_WORKS_MS, SWEEP_INTERVAL_MS
from zraft.actors.frontend.crowds import COUNT_MS, CROWD, EVENTS, LASTING_CROWD, LASTING_EVENTS, READS_LAST_MS, Crowds
from zraft.messages import Endpoints, LeaderChanged, Responses
from zraft.protocol.codec import Query, ResultCode, encode_query, encode_result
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
    pack_partial,
    unpack_ids,
)

HEADING = 0, CLUSTER, cluster_text(7).encode()
GET = encode_query(Query.GET, b"k")
STREAM, PARTIAL = RequestKind.STREAM, ResponseStatus.PARTIAL
PROGRESS = pack_partial(1, encode_result(ResultCode.OK, (), 2))
CHANGE = pack_partial(1, encode_result(ResultCode.OK, ((b"", b"", 2, 1, 1),), 2))


def respond_to_all(scene, status, body=DONE):
    scene.say("applier", Responses(tuple((token, status, body) for token in scene.actor.pending.by_token)))


def wake_all(scene, times=EVENTS // CROWD + 2, body=CHANGE):
    for _ in range(times):
        scene.say("applier", Responses(((tuple(scene.actor.pending.by_token), PARTIAL, body),)))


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
        wake_all(scene, EVENTS // others + 2)
    scene.port.sent.clear()
    scene.ask(HEADING, (1, kind, GET))
    assert not scene.port.sent
    respond_to_all(scene, status)
    assert scene.answers() == [(1, status, DONE)] + [(0, OK, bytes([flag]))] * (others == CROWD)
    assert scene.answers(b"plain") == [(1, status, DONE)]


@pytest.mark.parametrize(("waited_ms", "is_crowd"), [(0, True), (WATCH_MS, False)])
def test_watchers_are_a_crowd_only_if_they_are_woken(waited_ms, is_crowd, monkeypatch):
    scene = leader()
    monkeypatch.setattr("zraft.actors.frontend.crowds.EVENTS", CROWD)
    for number in range(2 * CROWD):
        scene.ask((1, RequestKind.WATCH, GET), (2, RequestKind.WATCH, GET), client=b"other %d" % number)
    assert not scene.actor.crowds.advice
    scene.context.clock.now_ms += waited_ms
    respond_to_all(scene, OK)
    assert bool(scene.actor.crowds.advice) == is_crowd


@pytest.mark.parametrize(("body", "is_crowd"), [(CHANGE, True), (PROGRESS, False)], ids=["changes", "progress"])
def test_the_client_of_a_feed_is_advised_every_few_seconds_without_sending_anything(body, is_crowd):
    scene, counts = leader(), []
    for number in range(CROWD):
        scene.ask((1, STREAM, GET), client=b"other %d" % number)
    scene.ask(HEADING, (1, RequestKind.FEED, GET))
    for pause_ms in (10 * WATCH_MS, WATCH_MS // 2, WATCH_MS // 2):
        scene.context.clock.now_ms += pause_ms
        scene.frames()
        wake_all(scene, body=body)
        counts.append(scene.answers().count((0, OK, bytes([CROWD_OF_WATCHES]))))
    assert counts == [is_crowd, 0, is_crowd]


@pytest.mark.parametrize(
    ("connections", "changes", "pause_ms", "is_leader", "is_crowd"),
    [
        (10 * EVENTS, 1, 0, True, False),
        (10 * EVENTS, 5, COUNT_MS, True, False),
        (EVENTS, 2, COUNT_MS - 1, True, True),
        (EVENTS - 1, 2, 0, True, False),
        (LASTING_EVENTS, 2, 0, False, True),
        (LASTING_EVENTS - 1, 2, 0, False, False),
    ],
)
def test_a_crowd_of_watches_is_a_rate_of_events(connections, changes, pause_ms, is_leader, is_crowd):
    crowds = Crowds()
    for step in range(changes):
        crowds.woken += range(connections)
        crowds.measure(0, 0, is_leader, 1 + step * pause_ms)
    assert bool(crowds.advice) == is_crowd


def test_a_connection_is_advised_once_between_two_sweeps():
    scene, counts = leader(), []
    for number in range(CROWD):
        scene.ask((1, STREAM, GET), client=b"other %d" % number)
    wake_all(scene)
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
