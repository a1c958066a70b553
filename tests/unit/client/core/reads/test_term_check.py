"""Term checks: the client accepts a conditional read only if another voter confirms the leader's term."""

import pytest

from tests.unit.client.scripted_cluster import NOT_LEADER, UNKNOWN, A, B, C, ok
from tests.unit.client.scripted_cluster import Script as ScriptedCluster
from zraft.client.core.reads import term_check
from zraft.client.core.reads.term_check import SKIP_SECONDS, TERM_REPORT_SECONDS, WORTHWHILE_READS
from zraft.errors import Closed, Unavailable
from zraft.protocol.codec import MAX_VALUE_BYTES
from zraft.protocol.kinds import RequestKind
from zraft.protocol.wire.clients import ResponseStatus, TermCondition, TermReport, pack_condition, pack_term_report

READ, READ_IN_TERM, TERM = RequestKind.READ, RequestKind.READ_IN_TERM, RequestKind.TERM
CLUSTER, TERM_NUMBER = 7, 5
STORES = {A: 11, B: 22, C: 33}


def entry(value):
    return ok((b"k", value, 1, 1, 1), 1)


def conditional(value=b"v", term=TERM_NUMBER, stores=(22, 33)):
    return pack_condition(TermCondition(CLUSTER, term, stores)) + entry(value)


def statement(endpoint, term=TERM_NUMBER, cluster=CLUSTER):
    return pack_term_report(TermReport(cluster, STORES[endpoint], term))


class Script(ScriptedCluster):
    def get_attempt(self):
        """Submit a read that goes to the leader without a check, and return its attempt."""
        self.get()
        (attempt,) = self.sent()
        assert (attempt.endpoint, attempt.kind) == (A, READ)
        return attempt


class Reader(Script):
    """A client with A as its leader and enough reads to enable term checks. It is connected to B, but not to C."""

    def __init__(self):
        super().__init__()
        for _ in range(WORTHWHILE_READS):
            self.read_plainly(b"v")
        self.sign_of_life(B)

    def read_plainly(self, value):
        outcome = self.get()
        (attempt,) = self.sent()
        assert (attempt.endpoint, attempt.kind) == (A, READ)
        self.response(attempt, body=entry(value))
        assert outcome.value == value

    def ask(self):
        """Submit a checked read. Return its outcome, the request to the leader and the request to the partner."""
        outcome = self.get()
        read, term = self.sent()
        assert (read.endpoint, read.kind) == (A, READ_IN_TERM)
        assert (term.endpoint, term.kind, term.body) == (B, TERM, b"")
        return outcome, read, term

    def answer(self, read, body):
        self.response(read, ResponseStatus.IN_TERM, body)

    def expect_plain_retry(self, outcome, value=b"asked again"):
        """Assert that the read is retried immediately as a plain read, and complete it."""
        assert outcome.times == 0
        (again,) = self.sent()
        assert (again.endpoint, again.kind) == (A, READ)
        self.response(again, body=entry(value))
        assert (outcome.times, outcome.value) == (1, value)


@pytest.fixture
def script():
    return Reader()


def test_a_few_reads_open_no_second_connection():
    script = Script()
    for _ in range(WORTHWHILE_READS):
        script.response(script.get_attempt(), body=entry(b"v"))
    assert (script.sent(), script.pings) == ([], 0)
    script.response(script.get_attempt(), body=entry(b"v"))
    assert (script.sent(), script.pings) == ([], 1)


def test_an_unreachable_partner_is_replaced():
    script = Script()
    script.down.add(B)
    script.get()
    script.response(script.next_attempt(), body=entry(b"v"))
    for _ in range(WORTHWHILE_READS + 1):
        script.response(script.get_attempt(), body=entry(b"v"))
    assert (script.sent(), script.pings) == ([], 0)
    script.sent(SKIP_SECONDS)
    script.response(script.get_attempt(), body=entry(b"v"))
    assert (script.sent(), script.pings) == ([], 1)
    script.sign_of_life(C)
    script.get()
    assert [(attempt.endpoint, attempt.kind) for attempt in script.sent()] == [(A, READ_IN_TERM), (C, TERM)]


@pytest.mark.parametrize("first", ["leader", "partner"])
def test_a_response_is_accepted_if_the_partner_is_in_the_same_term(script, first):
    outcome, read, term = script.ask()
    if first == "leader":
        script.answer(read, conditional(b"new"))
        assert script.sent() == []
        assert outcome.times == 0
        script.response(term, body=statement(B))
    else:
        script.response(term, body=statement(B))
        assert script.sent() == []
        assert outcome.times == 0
        script.answer(read, conditional(b"new"))
    assert (outcome.times, outcome.value) == (1, b"new"), "delivered with the frame, without a timer"
    assert script.sent() == []


REFUTED = {
    "a newer term": statement(B, term=TERM_NUMBER + 1),
    "an older term": statement(B, term=TERM_NUMBER - 1),
    "another cluster": statement(B, cluster=CLUSTER + 1),
    "a data directory that is no member's": pack_term_report(TermReport(CLUSTER, 99, TERM_NUMBER)),
    "the leader's own": statement(A),
    "nothing": b"",
    "no statement": b"\xc1",
    "something else": ok(1),
}


@pytest.mark.parametrize("body", REFUTED.values(), ids=REFUTED)
@pytest.mark.parametrize("first", ["leader", "partner"])
def test_a_response_without_a_matching_statement_is_discarded(script, body, first):
    outcome, read, term = script.ask()
    if first == "leader":
        script.answer(read, conditional(b"stale"))
        script.response(term, body=body)
    else:
        script.response(term, body=body)
        script.answer(read, conditional(b"stale"))
    script.expect_plain_retry(outcome)


def test_a_partner_that_fails_a_check_is_skipped(script):
    outcome, read, term = script.ask()
    script.answer(read, conditional())
    script.response(term, body=statement(B, term=TERM_NUMBER + 1))
    script.expect_plain_retry(outcome)
    script.read_plainly(b"v")  # this also pings C
    script.sign_of_life(C)
    script.get()
    assert [(attempt.endpoint, attempt.kind) for attempt in script.sent()] == [(A, READ_IN_TERM), (C, TERM)]


def test_a_late_statement_is_not_waited_for(script):
    outcome, read, term = script.ask()
    script.answer(read, conditional(b"stale"))
    assert script.sent(TERM_REPORT_SECONDS / 2) == []
    (again,) = script.sent(TERM_REPORT_SECONDS)
    assert (again.endpoint, again.kind, outcome.times) == (A, READ, 0)
    script.response(term, body=statement(B))
    assert (script.sent(), outcome.times) == ([], 0)
    script.response(again, body=entry(b"new"))
    assert (outcome.times, outcome.value) == (1, b"new")


def test_a_statement_is_valid_only_for_its_own_check(script):
    """read-joins-a-later-round: a statement requested before the read began proves nothing about it."""
    outcome, read, early = script.ask()
    script.answer(read, conditional())
    script.response(early, body=statement(B))
    script.sent()
    assert outcome.times == 1
    outcome, read, _ = script.ask()
    script.answer(read, conditional(b"stale"))
    script.response(early, body=statement(B))
    assert (script.sent(), outcome.times) == ([], 0)


def test_a_statement_is_valid_only_from_the_partner(script):
    outcome, read, term = script.ask()
    script.answer(read, conditional(b"stale"))
    script.response(term._replace(endpoint=C), body=statement(C))
    assert (script.sent(), outcome.times) == ([], 0)


def test_a_disconnected_partner_costs_one_retry(script):
    script.down.add(B)
    outcome = script.get()
    (read,) = script.sent()
    assert (read.endpoint, read.kind) == (A, READ_IN_TERM)
    script.answer(read, conditional(b"stale"))
    script.expect_plain_retry(outcome)


def test_checks_pause_when_the_leader_confirms_reads_itself(script):
    outcome, read, term = script.ask()
    script.response(term, body=statement(B))
    script.response(read, body=entry(b"v"))
    assert (outcome.times, outcome.value) == (1, b"v")
    script.read_plainly(b"v")
    script.sent(SKIP_SECONDS)
    script.ask()


def test_an_older_node_gets_plain_reads(script):
    outcome, read, term = script.ask()
    script.response(read, ResponseStatus.INVALID, b"no request of kind 11 in this version")
    script.response(term, ResponseStatus.INVALID, b"no request of kind 12 in this version")
    script.expect_plain_retry(outcome)
    script.read_plainly(b"v")


@pytest.mark.parametrize("body", [b"", b"\x00\x05ab", b"\xff\xff", b"\x00\x01\xc1", entry(b"v"), b"\x00\x02\x91\x01"])
def test_a_response_with_a_malformed_condition_is_discarded(script, body):
    outcome, read, term = script.ask()
    script.response(term, body=statement(B))
    script.answer(read, body)
    script.expect_plain_retry(outcome)


@pytest.mark.parametrize("status", [NOT_LEADER, UNKNOWN])
def test_a_rejected_checked_read_is_retried_normally(script, status):
    outcome, read, term = script.ask()
    script.response(term, body=statement(B))
    script.response(read, status, C.encode() if status is NOT_LEADER else b"")
    attempt = script.next_attempt()
    assert (attempt.endpoint, attempt.kind) == (C if status is NOT_LEADER else A, READ)
    script.response(attempt, body=entry(b"v"))
    assert (outcome.times, outcome.value) == (1, b"v")


def test_reads_are_checked_only_when_nothing_else_is_in_flight():
    script = Reader().with_session()
    first, second = script.set(), script.get()
    write_and_read = script.sent()
    assert [attempt.kind for attempt in write_and_read] == [READ, RequestKind.WRITE]
    script.get()
    (read,) = script.sent()
    assert read.kind == READ, "other requests are in flight"
    script.response(read, body=entry(b"v"))
    script.reply_all([(write_and_read[0], 0, entry(b"v")), (write_and_read[1], 0, ok(2))])
    assert (first.times, second.times) == (1, 1)
    script.ask()


def test_reads_that_begin_together_share_a_check(script):
    outcomes = [script.get() for _ in range(3)]
    *reads, term = script.sent()
    assert [attempt.kind for attempt in (*reads, term)] == [READ_IN_TERM] * 3 + [TERM]
    script.reply_all([(attempt, ResponseStatus.IN_TERM, conditional(b"%d" % n)) for n, attempt in enumerate(reads)])
    script.response(term, body=statement(B))
    script.sent()
    assert [(outcome.times, outcome.value) for outcome in outcomes] == [(1, b"0"), (1, b"1"), (1, b"2")]
    for _ in range(term_check.MAX_CHECKED_READS + 1):
        script.get()
    assert {attempt.kind for attempt in script.sent()} == {READ}


def test_a_read_can_time_out_while_waiting_for_a_statement(script):
    outcome = script.get(timeout=TERM_REPORT_SECONDS / 2)
    read, term = script.sent()
    script.answer(read, conditional(b"stale"))
    script.sent(TERM_REPORT_SECONDS / 2)
    assert outcome.times == 1
    assert isinstance(outcome.error, Unavailable)
    script.response(term, body=statement(B))
    assert script.sent(1.0) == []
    assert outcome.times == 1


def test_close_fails_a_read_that_waits_for_a_statement(script):
    outcome, read, term = script.ask()
    script.answer(read, conditional(b"stale"))
    script.core.close(script.now + 1.0, lambda: None)
    assert isinstance(outcome.error, Closed)
    script.response(term, body=statement(B))
    assert script.sent() == []
    assert outcome.times == 1


def test_a_checked_read_fails_over_when_the_leader_dies(script):
    outcome, _, term = script.ask()
    script.response(term, body=statement(B))
    attempts = script.elect(B)
    assert [(attempt.endpoint, attempt.kind) for attempt in attempts] == [(B, READ)]
    script.response(attempts[0], body=entry(b"v"))
    assert (outcome.times, outcome.value) == (1, b"v")


def test_a_checked_read_returns_a_large_value_intact(script):
    outcome, read, term = script.ask()
    script.response(term, body=statement(B))
    script.answer(read, conditional(bytes(MAX_VALUE_BYTES)))
    script.sent()
    assert outcome.value == bytes(MAX_VALUE_BYTES)
