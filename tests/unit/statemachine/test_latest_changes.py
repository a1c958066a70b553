"""The latest changes: what is remembered, what is told, and what of it a snapshot carries on."""

import pytest

from tests.unit.statemachine.statemachine_driver import Driver, User, pieces_of, restored
from zraft.statemachine import history
from zraft.statemachine.codec import Op, Query, ResultCode, decode_chunk, decode_result, encode_chunk, encode_query
from zraft.statemachine.history import ChangeBatch
from zraft.statemachine.snapshot_decoder import Restoring, SnapshotError
from zraft.statemachine.snapshot_encoder import END, HEAD, HISTORY


def told(machine, since=0, start=b"", end=None):
    """All changes after `since`, in as many steps as it takes."""
    changes = []
    while since < machine.revision:
        news = machine.changes_since(since, start, end)
        assert isinstance(news, ChangeBatch), news
        assert news.revision > since
        changes += news.changes
        since = news.revision
    return changes


def test_every_change_is_told_in_order_with_what_it_made_of_the_key(driver):
    session = driver.open()
    driver.set(session, 1, b"a", b"one")
    driver.set(session, 2, b"b", b"two")
    driver.command(session, 3, 0, Op.CAS, b"a", b"one", b"three")
    driver.command(session, 4, 0, Op.CAS, b"a", b"one", b"not so")
    driver.command(session, 5, 0, Op.DELETE, b"b")
    driver.command(session, 6, 0, Op.DELETE, b"b")
    driver.set(session, 7, b"b", b"again")
    changes = [
        (b"a", b"one", 1, 1, 1),
        (b"b", b"two", 2, 2, 1),
        (b"a", b"three", 3, 1, 2),
        (b"b", None, 4, 0, 0),
        (b"b", b"again", 5, 5, 1),
    ]
    assert driver.machine.changes_since(0, b"", None) == (changes, 5)
    assert driver.machine.changes_since(2, b"", None) == (changes[2:], 5)
    assert driver.machine.changes_since(0, b"b", b"b\0") == ([change for change in changes if change[0] == b"b"], 5)
    assert driver.machine.changes_since(3, b"a", b"b") == ([], 5)
    assert driver.machine.changes_since(5, b"", None) == ([], 5)
    assert driver.machine.changes_since(9, b"", None) == ([], 9), "they are to come"


def test_a_query_tells_the_same(driver):
    driver.set(driver.open(), 1, b"a", b"one")
    answer = decode_result(driver.machine.query(encode_query(3, 0, b"", None)))
    assert answer == (ResultCode.OK, ((b"a", b"one", 1, 1, 1),), 1)


def test_so_much_is_told_at_a_time(driver, monkeypatch):
    session = driver.open()
    for number in range(1, 101):
        driver.set(session, number, b"key %d" % number, b"x" * 100)
    whole = driver.machine.changes_since(0, b"", None)
    assert isinstance(whole, ChangeBatch) and len(whole.changes) == 100
    monkeypatch.setattr(history, "MAX_TOLD_BYTES", 1000)
    some = driver.machine.changes_since(0, b"", None)
    assert isinstance(some, ChangeBatch) and (len(some.changes), some.revision) == (9, 9)
    assert told(driver.machine) == whole.changes
    monkeypatch.setattr(history, "MAX_TOLD_BYTES", 1)
    assert told(driver.machine) == whole.changes, "one at least"
    monkeypatch.setattr(history, "MAX_LOOKED_AT", 10)
    assert driver.machine.changes_since(0, b"key 99", None) == ([], 10), (
        "nobody waits long because of one who looks for a needle"
    )
    assert len(told(driver.machine, 0, b"key 99")) == 1


def test_a_watch_from_before_the_first_change_is_told_all(monkeypatch):
    """At feature level 2 the first revision has no change, and still counts among those that are looked at."""
    monkeypatch.setattr(history, "MAX_LOOKED_AT", 10)
    driver = Driver(level=2)
    session = driver.open()
    for number in range(1, 31):
        driver.set(session, number, b"key %d" % number, b"")
    assert [change[2] for change in told(driver.machine)] == list(range(2, 32))


def test_what_is_too_old_is_forgotten_and_that_is_said(monkeypatch):
    monkeypatch.setattr(history, "HISTORY_BYTES", 6000)
    monkeypatch.setattr(history, "SLACK_BYTES", 0)
    driver = Driver()
    session = driver.open()
    for number in range(1, 101):
        driver.set(session, number, b"key", b"%d" % number)
    begin = driver.machine.history.begin
    assert 80 < begin < 95
    assert driver.machine.changes_since(begin - 1, b"", None) is None
    assert decode_result(driver.machine.query(encode_query(3, 0, b"", None))) == (ResultCode.FORGOTTEN, begin)
    assert [change[2] for change in told(driver.machine, begin)] == list(range(begin + 1, 101))


def test_a_snapshot_carries_the_newest_on_and_its_bytes_do_not_depend_on_what_else_is_remembered(monkeypatch):
    monkeypatch.setattr(history, "SAVED_WEIGHT", 2000)
    driver = Driver()
    session = driver.open()
    for number in range(1, 101):
        driver.set(session, number, b"key", b"%d" % number)
    other = Driver()
    other.machine = restored(pieces_of(driver.machine))
    begin = other.machine.history.begin
    assert driver.machine.history.begin == 0 and 80 < begin < 95
    assert told(other.machine, begin) == told(driver.machine, begin)
    assert pieces_of(other.machine) == pieces_of(driver.machine)
    for number in range(101, 105):
        for each in (driver, other):
            each.set(session, number, b"key", b"%d" % number)
    assert other.machine.history.begin == begin
    assert pieces_of(other.machine) == pieces_of(driver.machine)


def test_large_changes_do_not_push_the_others_out_of_a_snapshot(driver):
    """A watcher that is told how far it is every so many bytes finds the rest in the snapshot, whatever the rest is."""
    session = driver.open()
    large = bytes(1024 * 1024)
    number = 1
    for _ in range(3):
        driver.set(session, number, b"small", b"x" * 100)
        driver.set(session, number + 1, b"large", large)
        driver.command(session, number + 2, 0, Op.CAS, b"large", large, large)
        number += 3
    copy = restored(pieces_of(driver.machine))
    assert copy.history.begin == 0 and told(copy) == told(driver.machine)


def test_the_oldest_make_room_one_by_one_and_those_that_stay_can_be_asked_for(monkeypatch):
    monkeypatch.setattr(history, "HISTORY_BYTES", 20_000)
    monkeypatch.setattr(history, "SLACK_BYTES", 1_000)
    driver = Driver()
    session = driver.open()
    remembered = set()
    for number in range(1, 400):
        driver.set(session, number, b"key %d" % (number % 7), b"x" * (number % 90))
        begin = driver.machine.history.begin
        assert len(driver.machine.history) == number - begin
        assert [change[2] for change in told(driver.machine, begin)] == list(range(begin + 1, number + 1))
        remembered.add(number - begin)
    assert 40 < max(remembered) < 60
    driver.set(session, 400, b"large", bytes(30_000))
    assert (len(driver.machine.history), driver.machine.history.begin) == (1, 399), "the newest always stays"
    assert driver.machine.changes_since(400, b"", None) == ([], 400)
    driver.set(session, 401, b"small", b"")
    assert len(told(driver.machine, 400)) == 1


def test_a_history_that_no_machine_can_have_made_is_refused(driver):
    session = driver.open()
    driver.set(session, 1, b"a", b"one")
    driver.command(session, 2, 0, Op.DELETE, b"a")
    driver.set(session, 3, b"b", b"two")
    pieces = [decode_chunk(piece) for piece in pieces_of(driver.machine)]
    runs = next(fields for kind, fields, *_ in pieces if kind == HISTORY)

    def feed(changed):
        restoring = Restoring()
        for kind, *fields in pieces:
            restoring.feed(encode_chunk(kind, *([changed] if kind == HISTORY else fields)))
        restoring.finish()

    feed(runs)
    first, second, third = runs
    for wrong in (
        (), 7, runs[1:], runs[:2], (first, third), (first, first, second, third), (first, third, second),
        (first, (2, (), (), 1), third), (first, (2, (b"a",), (), 1), third), (first, (2, (b"a",), (b"x",), 1), third),
        ((1, (b"z",), first[2], 9), second, third), ((1, first[1], third[2], 9), second, third), ("x", second, third),
        ((1, first[1], first[2]), second, third), ((True, *first[1:]), second, third),
        ((1, ("a",), first[2], 9), second, third), ((*first[:3], -1), second, third),
    ):  # fmt: skip
        with pytest.raises(SnapshotError):
            feed(wrong)


def test_a_snapshot_without_the_history_that_its_head_names_is_refused(driver):
    driver.set(driver.open(), 1, b"a", b"one")
    restoring = Restoring()
    with pytest.raises(SnapshotError, match="the history ends before revision 1"):
        for piece in pieces_of(driver.machine):
            if decode_chunk(piece)[0] != HISTORY:
                restoring.feed(piece)
    with pytest.raises(SnapshotError, match="history's begin must be an integer from 0 to 1"):
        Restoring().feed(encode_chunk(HEAD, 3, 9, 9, 1, 1, 1, 2))
    assert decode_chunk(pieces_of(driver.machine)[-1])[0] == END


def test_previous_values_count_for_the_size_of_an_answer(monkeypatch):
    monkeypatch.setattr(history, "MAX_TOLD_BYTES", 4_000)
    user = User()
    for number in range(10):
        user.do(Op.SET, b"%d" % number, bytes(1_000))
    begin = user.machine.revision
    for number in range(10):
        user.do(Op.DELETE, b"%d" % number)
    assert len(user.query(Query.CHANGES, begin, b"", None)[1]) == 10
    assert len(user.query(Query.CHANGES, begin, b"", None, True)[1]) == 3
    assert len(user.query(Query.CHANGES, begin, b"", None, True, True)[1]) == 10, "without values"
