"""The log handlers of a program cannot stop a `Client`'s I/O thread."""

import logging
import threading
from queue import SimpleQueue
from types import SimpleNamespace

import pytest

from tests.leaks import no_leaks  # noqa: F401
from tests.patience import PATIENT_SECONDS
from tests.unit.client.forking import in_forked_child
from zraft.client.io import log_relay
from zraft.client.io.log_relay import LogRelay, log
from zraft.recipes import Lock


class Handler(logging.Handler):
    def __init__(self):
        super().__init__()
        self.messages = SimpleQueue()
        self.before = lambda: None
        self.resumed = threading.Event()

    def emit(self, record):
        self.before()
        self.messages.put(record.getMessage())

    def next(self):
        return self.messages.get(timeout=PATIENT_SECONDS)


@pytest.fixture
def handler():
    log.addHandler(handler := Handler())
    yield handler
    handler.resumed.set()
    log.removeHandler(handler)


@pytest.fixture
def hanging(client, handler):
    handler.before = handler.resumed.wait
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(log_relay, "WAIT_SECONDS", 0.01)
        yield handler


def lose(client, name, observe=lambda: None):
    """Lose a lock, and return what `observe` returns in `on_lost`."""
    seen = SimpleQueue()
    lock = Lock(client, name, on_lost=lambda: seen.put(observe()))
    lock.acquire()
    client.delete(lock.key)
    return seen.get(timeout=PATIENT_SECONDS)


def test_an_ordinary_handler_has_the_record_before_on_lost_runs(client, handler):
    handler.before = lambda: handler.resumed.wait(0.02)
    assert lose(client, "first", handler.messages.qsize) == 1


def test_a_hanging_handler_stops_nothing_and_gets_the_records_in_order_even_after_close(client, hanging):
    names = ["first", "second", "third"]
    assert [lose(client, name, hanging.messages.qsize) for name in names] == [0, 0, 0]
    client.close()
    hanging.resumed.set()
    assert all(name in hanging.next() for name in names)


def test_a_handler_can_call_the_client(client, hanging):
    hanging.before = lambda: client.set("logged", "yes")
    lose(client, "first")
    assert "first" in hanging.next()
    assert client.get("logged") == b"yes"


def test_the_exception_of_a_handler_is_printed_and_later_records_arrive(client, handler, capsys):
    handler.before = lambda: 1 / 0
    lose(client, "first")
    assert "ZeroDivisionError" in capsys.readouterr().err
    handler.before = lambda: None
    lose(client, "second")
    assert "second" in handler.next()


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_a_forked_child_logs_only_its_own_records(client, hanging):
    def child():
        hanging.before = lambda: None
        lose(client, "third")
        assert "third" in hanging.next()

    lose(client, "first")
    lose(client, "second")
    in_forked_child(child)


def test_other_threads_handle_their_own_records(client, handler):
    threads = []
    handler.before = lambda: threads.append(threading.current_thread().name)
    lose(client, "first")
    log.warning("own")
    assert threads == ["zraft-log", threading.current_thread().name]


def test_the_waits_take_a_tenth_of_any_second(monkeypatch):
    def wait(at, needed):
        def acquire(_blocking, timeout):
            clock.now += min(needed, timeout)

        clock.now = at
        relay._wait_for(SimpleNamespace(acquire=acquire))
        return round(clock.now - at, 3)

    clock, relay = SimpleNamespace(), LogRelay(None)
    monkeypatch.setattr(log_relay, "monotonic", lambda: clock.now)
    assert [wait(0, 0.03), wait(0.8, 9), wait(0.9, 9), wait(1.1, 9), wait(9, 9)] == [0.03, 0.07, 0, 0.03, 0.1]


def test_a_full_backlog_drops_new_records(caplog, monkeypatch):
    monkeypatch.setattr(log_relay, "MAX_BACKLOG", 2)
    monkeypatch.setattr(log_relay, "WAIT_SECONDS", 0)
    started = []
    with LogRelay(started.append):
        for message in "abc":
            log.warning(message)
    (handle_records,) = started
    handle_records()
    assert caplog.messages == ["a", "b"]


def test_a_record_is_handled_in_place_if_no_thread_can_start(caplog):
    def start(_):
        raise RuntimeError("can't start new thread")

    with LogRelay(start):
        log.warning("a")
        assert caplog.messages == ["a"]
