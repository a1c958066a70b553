"""Watches long-poll the leader, never delay other calls, and follow leader changes."""

from math import inf

import pytest

from tests.unit.client.scripted_cluster import NOT_LEADER, UNKNOWN, A, B, C, Script, ok
from tests.wording import mentions
from zraft.client import requests
from zraft.client.core.routing.failover import SILENT_LEADER_SECONDS
from zraft.client.core.routing.link import PING_WATCHED_AFTER_SECONDS, SILENT_AFTER_PING_SECONDS, WATCH_SECONDS
from zraft.client.values import Change, ChangeBatch
from zraft.errors import Closed, Compacted
from zraft.protocol.codec import Query, ResultCode, decode_query, encode_result
from zraft.protocol.kinds import RequestKind
from zraft.protocol.wire.clients import ResponseStatus

OK = ResponseStatus.OK

CHANGE = (b"k", b"v", 7, 7, 1)


def begin(script, since=0):
    return script.submit(requests.watch(since, b"k", b"k\0"), inf)


def settled():
    """A client that knows that A leads."""
    script = Script()
    script.get()
    script.response(script.next_attempt(), body=ok(None, 0))
    return script


@pytest.fixture
def script():
    return settled()


def test_a_watch_goes_to_the_leader_and_returns_changes(script):
    outcome = begin(script, 6)
    attempt = script.next_attempt()
    assert (attempt.endpoint, attempt.kind) == (A, RequestKind.WATCH)
    assert decode_query(attempt.body) == (Query.WATCH, (6, b"k", b"k\0"))
    script.response(attempt, body=ok([CHANGE], 9))
    assert outcome.value == ChangeBatch([Change(*CHANGE)], 9)
    assert outcome.times == 1


def test_a_read_finds_the_leader_before_watches_are_sent():
    script = Script()
    for _ in range(100):
        begin(script)
    read = script.next_attempt()
    assert read.kind == RequestKind.READ
    script.response(read, NOT_LEADER, C.encode())
    read = script.next_attempt()
    assert (read.endpoint, read.kind) == (C, RequestKind.READ)
    script.response(read, body=ok(None, 0))
    attempts = script.sent()
    assert {(attempt.endpoint, attempt.kind) for attempt in attempts} == {(C, RequestKind.WATCH)} and len(
        attempts
    ) == 100


@pytest.mark.slow
def test_others_do_not_wait_behind_watches(script):
    for _ in range(5_000):
        begin(script)
    assert len(script.sent()) == 5_000
    got = script.get()
    script.response(script.next_attempt(), body=ok((b"k", b"v", 1, 1, 1), 1))
    assert got.value == b"v"


def test_an_idle_watch_causes_only_occasional_pings(script):
    outcome = begin(script)
    script.sent()
    script.pings = 0
    for _ in range(4):
        assert script.sent(PING_WATCHED_AFTER_SECONDS + 0.01) == []
        script.sign_of_life(A)
    assert script.pings == 4
    assert outcome.times == 0


def test_a_watch_moves_to_the_new_leader_after_a_crash(script):
    outcome = begin(script, 3)
    attempt = script.next_attempt()
    [read] = script.sent(PING_WATCHED_AFTER_SECONDS + SILENT_AFTER_PING_SECONDS + SILENT_LEADER_SECONDS + 0.01)
    assert (read.endpoint, read.kind) == (B, RequestKind.READ)
    script.response(read, body=ok(None, 0))
    again = script.next_attempt()
    assert (again.endpoint, again.body) == (B, attempt.body)
    script.response(again, body=ok([CHANGE], 9))
    script.response(attempt, body=ok([CHANGE], 8))
    assert (outcome.times, outcome.value.revision) == (1, 9), "a late response to the first attempt is ignored"


@pytest.mark.parametrize("status", [NOT_LEADER, UNKNOWN])
def test_a_watch_is_retried_if_the_leader_steps_down_or_loses_it(script, status):
    outcome = begin(script)
    script.response(script.next_attempt(), status, B.encode() if status == NOT_LEADER else b"")
    while True:
        attempt = script.next_attempt()
        script.response(attempt, body=ok([], 9) if attempt.kind == RequestKind.WATCH else ok(None, 0))
        if attempt.kind == RequestKind.WATCH:
            break
    assert attempt.endpoint == (B if status == NOT_LEADER else A)
    assert outcome.value == ChangeBatch([], 9)


def test_a_watch_lost_on_a_live_link_is_retried(script):
    begin(script)
    first = script.next_attempt()
    attempts = []
    for _ in range(int(WATCH_SECONDS) + 2):
        attempts += script.sent(1.0)
        script.sign_of_life(A)
    kinds = [attempt.kind for attempt in attempts]
    assert kinds[:1] == [RequestKind.READ] and first.endpoint == A, "by way of a search, as for every other call"


def test_a_lost_watch_is_retried_under_load_too(script):
    begin(script)
    assert script.next_attempt().kind == RequestKind.WATCH
    again, unanswered = [], []
    for _ in range(90):  # a recent read is always in flight
        script.get()
        attempts = script.sent(0.1)
        again += [attempt for attempt in attempts if attempt.kind == RequestKind.WATCH]
        for attempt in unanswered:
            script.response(attempt, OK, ok(None, 0))
        unanswered = [attempt for attempt in attempts if attempt.kind == RequestKind.READ]
    assert len(again) == 1


def test_watches_do_not_delay_the_failover_of_others():
    found = {}
    for watches in (0, 3):
        script = settled().with_session()
        script.set()
        script.sent()
        began = script.now
        script.down.add(A)
        for _ in range(watches):
            begin(script)
        while not any(attempt.endpoint == B and attempt.kind == RequestKind.WRITE for attempt in script.sent()):
            script.now += 0.01
            assert script.now < began + 2
        found[watches] = script.now - began
    assert found[3] <= found[0] + 0.02


def test_compacted_reports_the_oldest_available_revision(script):
    outcome = begin(script)
    script.response(script.next_attempt(), body=encode_result(ResultCode.FORGOTTEN, 50))
    assert isinstance(outcome.error, Compacted) and outcome.error.since == 50
    assert mentions(str(outcome.error), "revision 50 ... compacted")


def test_closing_the_client_fails_its_watches(script):
    outcome = begin(script)
    script.sent()
    script.core.close(script.now + 1, lambda: None)
    assert isinstance(outcome.error, Closed)
    assert script.sent(20.0) == []


def test_a_canceled_watch_is_dropped(script):
    outcome = begin(script)
    script.sent()
    assert outcome.call is not None
    script.core.cancel(outcome.call)
    assert not script.core._route.links[A].watches
    assert script.sent(20.0) == []


def test_a_watch_is_retried_immediately_after_a_lost_connection(script):
    """The request is gone, even if the node reconnects at once and has other requests pending."""
    begin(script)
    assert len(script.sent()) == 1
    script.get()
    assert len(script.sent()) == 1
    script.get()
    (refused,) = script.core.frames_to_send(script.now)
    script.core.on_send_failed(refused, script.now, is_cut=True)
    again = []
    for _ in range(10):
        for attempt in script.sent(after=0.02):
            again.append(attempt.kind)
            if attempt.kind != RequestKind.WATCH:
                script.response(attempt, body=ok(None, 0))
    assert RequestKind.WATCH in again
