"""Client sessions: deduplication, limits and expiry (dissertation 6.3; exactly-once, expiry-follows-the-log)."""

import pytest

from tests.unit.statemachine.driver import Driver
from zraft.protocol.codec import Op, ResultCode
from zraft.statemachine import sessions
from zraft.statemachine.sessions import MAX_CACHED_RESULTS, SESSION_TIMEOUT_MS, Sessions

SESSION_UNKNOWN = (ResultCode.SESSION_UNKNOWN,)
ALREADY_ANSWERED = (ResultCode.ALREADY_ANSWERED,)
TOO_MANY_UNANSWERED = (ResultCode.TOO_MANY_UNANSWERED,)


def test_session_id_is_the_index_of_the_entry_that_opened_it(driver):
    driver.skip()
    assert [driver.open(), driver.open()] == [2, 3]
    assert driver.machine.session_count == 2


def test_exactly_once__retry_returns_the_cached_result(driver):
    session = driver.open()
    assert driver.command(session, 1, 0, Op.CAS, b"k", None, b"v") == (0, True, 1)
    other = driver.open()
    driver.set(other, 1, b"k", b"of another")
    assert driver.command(session, 1, 0, Op.CAS, b"k", None, b"v") == (0, True, 1)
    assert driver.get(b"k")[1:] == (b"of another", 1, 2, 2)


def test_exactly_once__numbers_may_arrive_in_any_order(driver):
    session = driver.open()
    driver.set(session, 6, b"k", b"six")
    assert driver.set(session, 5, b"k", b"five") == (0, 2), "a first arrival of 5 after 6 is executed"
    driver.set(session, 7, b"k", b"seven")
    assert driver.set(session, 5, b"k", b"five") == (0, 2), "a retry of 5 after 6 is answered, not dropped"
    assert driver.set(session, 6, b"k", b"six") == (0, 1)
    assert driver.get(b"k")[1:] == (b"seven", 1, 3, 3)


def test_a_number_acknowledged_before_it_ever_arrived_is_not_executed(driver):
    session = driver.open()
    driver.set(session, 1000, b"k", b"v", acknowledged=999)
    assert driver.set(session, 5, b"k", b"late") == ALREADY_ANSWERED
    assert driver.get(b"k")[1] == b"v"


def test_large_acknowledgment_jump_drops_only_acknowledged_results(driver):
    session = driver.open()
    for number in (1, 2, 10**15, 10**15 + 2):
        driver.set(session, number, b"k", b"v")
    driver.set(session, 10**15 + 3, b"k", b"v", acknowledged=10**15)
    assert driver.set(session, 10**15, b"k", b"v") == ALREADY_ANSWERED
    assert driver.set(session, 10**15 + 2, b"k", b"v") == (0, 4)


@pytest.mark.parametrize("session", [0, 1, 3, 2**64 - 1])
def test_unknown_session_is_rejected_and_not_created(driver, session):
    driver.skip()
    assert driver.open() == 2
    assert driver.set(session, 1, b"k", b"v") == SESSION_UNKNOWN
    assert (driver.machine.session_count, driver.machine.revision) == (1, 0)


def test_closing_a_session_drops_its_cached_results(driver):
    session, other = driver.open(), driver.open()
    driver.set(session, 1, b"k", b"v")
    assert driver.command(session, 2, 1, Op.CLOSE_SESSION) == (0,)
    assert driver.machine.session_count == 1
    assert driver.command(session, 2, 1, Op.CLOSE_SESSION) == SESSION_UNKNOWN
    assert driver.set(session, 1, b"k", b"v") == SESSION_UNKNOWN
    assert driver.set(other, 1, b"k", b"v") == (0, 2)


@pytest.mark.slow
def test_new_command_is_rejected_while_the_result_cache_is_full(driver):
    session = driver.open()
    for number in range(2, MAX_CACHED_RESULTS + 2):
        assert driver.command(session, number, 0, Op.DELETE, b"absent")[0] == 0
    before = driver.machine.revision
    assert driver.set(session, 1, b"k", b"v") == TOO_MANY_UNANSWERED
    assert driver.machine.revision == before
    assert driver.command(session, 2, 0, Op.DELETE, b"absent") == (0, False, 0), "a retry still gets its result"
    # The rejection is not cached, so the command can execute once an acknowledgment makes room.
    assert driver.set(session, MAX_CACHED_RESULTS + 2, b"x", b"v", acknowledged=2)[0] == 0
    assert driver.set(session, MAX_CACHED_RESULTS + 3, b"x", b"v", acknowledged=2) == TOO_MANY_UNANSWERED
    assert driver.set(session, MAX_CACHED_RESULTS + 3, b"x", b"v", acknowledged=3)[0] == 0
    assert driver.command(session, MAX_CACHED_RESULTS + 4, 3, Op.CLOSE_SESSION) == (0,), "a full session can be closed"


def test_expiry_follows_the_log__session_expires_when_log_time_reaches_its_timeout(driver):
    session = driver.open()
    driver.time_ms += SESSION_TIMEOUT_MS - 1
    driver.skip()
    assert driver.machine.session_count == 1
    driver.time_ms += 1
    driver.skip()
    assert driver.machine.session_count == 0
    assert driver.set(session, 1, b"k", b"v") == SESSION_UNKNOWN


def test_expiry_follows_the_log__late_command_does_not_revive_its_session(driver):
    session = driver.open()
    driver.time_ms += SESSION_TIMEOUT_MS
    assert driver.set(session, 1, b"k", b"v") == SESSION_UNKNOWN
    assert (driver.machine.session_count, driver.machine.revision) == (0, 0)


def test_retries_and_rejected_commands_keep_a_session_alive(driver):
    session = driver.open()
    driver.set(session, 1, b"k", b"v")
    for number, acknowledged in ((1, 0), (2, 1), (1, 0)):  # a retry, a first arrival, one that was acknowledged
        driver.time_ms += SESSION_TIMEOUT_MS - 1
        assert driver.set(session, number, b"k", b"v", acknowledged) != SESSION_UNKNOWN
    driver.time_ms += SESSION_TIMEOUT_MS
    assert driver.set(session, 3, b"k", b"v") == SESSION_UNKNOWN


def test_session_limit_evicts_the_least_recently_used(monkeypatch):
    monkeypatch.setattr(sessions, "MAX_SESSIONS", 3)
    driver = Driver()
    first, second, third = driver.open(), driver.open(), driver.open()
    driver.set(first, 1, b"k", b"v")
    fourth = driver.open()
    assert driver.machine.session_count == 3
    assert driver.set(second, 1, b"k", b"v") == SESSION_UNKNOWN
    for session in (first, third, fourth):
        assert driver.set(session, 2, b"k", b"v")[0] == ResultCode.OK


def test_expired_session_is_removed_before_a_live_one_is_evicted(monkeypatch):
    monkeypatch.setattr(sessions, "MAX_SESSIONS", 2)
    driver = Driver()
    driver.open()
    driver.time_ms += SESSION_TIMEOUT_MS - 1
    living = driver.open()
    driver.time_ms += 1
    driver.open()
    assert driver.set(living, 1, b"k", b"v")[0] == ResultCode.OK


def test_session_digest_reflects_every_change():
    opened = Sessions()
    opened.open(7, 7, 1_000)
    session = opened.find(7, 1_000)
    digests = [session.digest()]
    for change in (
        lambda: opened.use(session, 7, 1_000, 0, {2: b"answer"}),
        lambda: opened.use(session, 7, 1_000, 0, {1: b"answer"}),
        lambda: opened.use(session, 8, 1_000, 0, {}),
        lambda: opened.use(session, 8, 1_001, 0, {}),
        lambda: opened.use(session, 8, 1_001, 1, {}),
    ):
        change()
        digests.append(session.digest())
        assert session.digest() == digests[-1]
    assert len(set(digests)) == len(digests)
