"""Watches in the client's core: they wait at the leader, are in nobody's way, and find it again."""

from math import inf

import pytest

from tests.unit.client.scripted_cluster import NOT_LEADER, UNKNOWN, A, B, C, Script, ok
from zraft.client import requests
from zraft.client.protocol.link import PING_WATCHED_AFTER_SECONDS, SILENT_AFTER_PING_SECONDS, WATCH_SECONDS
from zraft.client.values import Change, ChangeBatch
from zraft.errors import Compacted, Unavailable
from zraft.statemachine.codec import Query, ResultCode, decode_query, encode_result
from zraft.wire import ReplyStatus, RequestKind

OK = ReplyStatus.OK

CHANGE = (b"k", b"v", 7, 7, 1)


def begin(script, since=0):
    return script.submit(requests.watch(since, b"k", b"k\0"), inf)


def settled():
    """A client that knows that A leads."""
    script = Script()
    script.get()
    script.reply(script.next_copy(), body=ok(None, 0))
    return script


@pytest.fixture
def script():
    return settled()


def test_a_watch_is_asked_of_the_leader_and_answered_by_changes(script):
    outcome = begin(script, 6)
    copy = script.next_copy()
    assert (copy.endpoint, copy.kind) == (A, RequestKind.WATCH)
    assert decode_query(copy.body) == (Query.WATCH, (6, b"k", b"k\0"))
    script.reply(copy, body=ok([CHANGE], 9))
    assert outcome.value == ChangeBatch([Change(*CHANGE)], 9)
    assert outcome.times == 1


def test_the_leader_is_found_by_a_read_first_for_who_waits_says_nothing():
    script = Script()
    for _ in range(100):
        begin(script)
    read = script.next_copy()
    assert read.kind == RequestKind.READ
    script.reply(read, NOT_LEADER, C.encode())
    read = script.next_copy()
    assert (read.endpoint, read.kind) == (C, RequestKind.READ)
    script.reply(read, body=ok(None, 0))
    copies = script.sent()
    assert {(copy.endpoint, copy.kind) for copy in copies} == {(C, RequestKind.WATCH)} and len(copies) == 100


def test_others_do_not_wait_behind_watches(script):
    for _ in range(5_000):
        begin(script)
    assert len(script.sent()) == 5_000
    got = script.get()
    script.reply(script.next_copy(), body=ok((b"k", b"v", 1, 1, 1), 1))
    assert got.value == b"v"


def test_while_nothing_happens_a_sign_of_life_now_and_then_is_all(script):
    outcome = begin(script)
    script.sent()
    script.pings = 0
    for _ in range(4):
        assert script.sent(PING_WATCHED_AFTER_SECONDS + 0.01) == []
        script.sign_of_life(A)
    assert script.pings == 4
    assert outcome.times == 0


def test_a_leader_that_dies_is_noticed_and_the_next_one_is_asked_the_same(script):
    outcome = begin(script, 3)
    copy = script.next_copy()
    [read] = script.sent(PING_WATCHED_AFTER_SECONDS + SILENT_AFTER_PING_SECONDS + 0.01)
    assert (read.endpoint, read.kind) == (B, RequestKind.READ)
    script.reply(read, body=ok(None, 0))
    again = script.next_copy()
    assert (again.endpoint, again.body) == (B, copy.body)
    script.reply(again, body=ok([CHANGE], 9))
    script.reply(copy, body=ok([CHANGE], 8))
    assert (outcome.times, outcome.value.revision) == (1, 9), "a late answer to the first is one too many"


@pytest.mark.parametrize("status", [NOT_LEADER, UNKNOWN])
def test_a_leader_that_steps_down_or_loses_it_is_followed_by_another_question(script, status):
    outcome = begin(script)
    script.reply(script.next_copy(), status, B.encode() if status == NOT_LEADER else b"")
    while True:
        copy = script.next_copy()
        script.reply(copy, body=ok([], 9) if copy.kind == RequestKind.WATCH else ok(None, 0))
        if copy.kind == RequestKind.WATCH:
            break
    assert copy.endpoint == (B if status == NOT_LEADER else A)
    assert outcome.value == ChangeBatch([], 9)


def test_a_question_that_got_lost_on_a_link_that_lives_is_asked_again(script):
    begin(script)
    first = script.next_copy()
    copies = []
    for _ in range(int(WATCH_SECONDS) + 2):
        copies += script.sent(1.0)
        script.sign_of_life(A)
    kinds = [copy.kind for copy in copies]
    assert kinds[:1] == [RequestKind.READ] and first.endpoint == A, "by way of a search, as for every other call"


def test_and_also_by_a_client_that_is_busy(script):
    begin(script)
    assert script.next_copy().kind == RequestKind.WATCH
    again, unanswered = [], []
    for _ in range(90):  # there is always a read under way, and it is young
        script.get()
        copies = script.sent(0.1)
        again += [copy for copy in copies if copy.kind == RequestKind.WATCH]
        if unanswered:
            script.reply_all([(copy, OK, ok(None, 0)) for copy in unanswered])
        unanswered = [copy for copy in copies if copy.kind == RequestKind.READ]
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
        while not any(copy.endpoint == B and copy.kind == RequestKind.WRITE for copy in script.sent()):
            script.now += 0.01
            assert script.now < began + 2
        found[watches] = script.now - began
    assert found[3] <= found[0] + 0.02


def test_what_is_forgotten_is_an_error_that_says_from_where_on_it_is_not(script):
    outcome = begin(script)
    script.reply(script.next_copy(), body=encode_result(ResultCode.FORGOTTEN, 50))
    assert isinstance(outcome.error, Compacted) and outcome.error.since == 50
    assert "up to revision 50 are forgotten" in str(outcome.error)


def test_a_closed_client_watches_no_more(script):
    outcome = begin(script)
    script.sent()
    script.core.close(script.now + 1, lambda: None)
    assert isinstance(outcome.error, Unavailable)
    assert script.sent(20.0) == []


def test_a_watch_that_is_cancelled_is_forgotten(script):
    outcome = begin(script)
    script.sent()
    assert outcome.call is not None
    script.core.cancel(outcome.call)
    assert not script.core._route.links[A].watches
    assert script.sent(20.0) == []


def test_a_watch_on_a_connection_that_is_lost_is_asked_again_at_once(script):
    """Nobody would answer it, though the node is there again in a moment, and owes other answers, too."""
    begin(script)
    assert len(script.sent()) == 1
    script.get()
    assert len(script.sent()) == 1
    script.get()
    (refused,) = script.core.frames_to_send(script.now)
    script.core.on_send_failed(refused, script.now, is_cut=True)
    again = []
    for _ in range(10):
        for copy in script.sent(after=0.02):
            again.append(copy.kind)
            if copy.kind != RequestKind.WATCH:
                script.reply(copy, body=ok(None, 0))
    assert RequestKind.WATCH in again
