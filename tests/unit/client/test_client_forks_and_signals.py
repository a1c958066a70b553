"""Calls from forks, finalizers, signal handlers and greenlets either succeed or fail within their timeout."""

import _socket
import errno
import gc
import os
import pickle
import random
import signal
import subprocess
import sys
import threading
import time
from contextlib import contextmanager

import pytest

import zraft
from tests.patience import PATIENT_SECONDS
from tests.unit.client.forking import in_forked_child
from tests.unit.eventually import eventually
from tests.wording import facts
from zraft.client.io.thread import GRACE_SECONDS, Wakeup
from zraft.client.values import Change, ChangeBatch
from zraft.client.watch import WatchReader, select
from zraft.protocol.codec import Op, encode_command

pytestmark = pytest.mark.slow

# By default, pytest-timeout uses SIGALRM too.
interrupted_by_signals = pytest.mark.timeout(method="thread")


@contextmanager
def alarm(handler):
    """Yield a function that schedules `handler` to interrupt the main thread after a delay."""
    before = signal.signal(signal.SIGALRM, lambda *_: handler())
    try:
        yield lambda seconds: signal.setitimer(signal.ITIMER_REAL, seconds)
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, before)


# ---- processes ---------------------------------------------------------------------------------------------------


def test_a_forked_process_has_a_session_of_its_own(store, client):
    client.set("k", "parent")

    def use_it():
        assert client.get("k") == b"parent"
        assert client.set("k", "child") == 2
        in_forked_child(lambda: client.set("k", "grandchild"))
        client.close()
        with pytest.raises(zraft.Closed):
            client.get("k")

    in_forked_child(use_it)
    assert client.get("k") == b"grandchild"
    assert client.set("k", "parent again") == 4
    assert store.sessions_opened == 3


@pytest.mark.thorough
def test_forking_is_safe_while_other_threads_use_the_client(store, client):
    over = threading.Event()
    counts = [0] * 4

    def work(number):
        while not over.is_set():
            client.set(f"{number}", str(counts[number]))
            counts[number] += 1

    threads = [threading.Thread(target=work, args=(number,)) for number in range(len(counts))]
    for thread in threads:
        thread.start()
    for number in range(20):
        in_forked_child(lambda number=number: client.set(f"child {number}", "v"))
    over.set()
    for thread in threads:
        thread.join()
    assert [client.get(f"{number}") for number in range(len(counts))] == [b"%d" % (count - 1) for count in counts]
    assert store.machine.revision == sum(counts) + 20


def test_concurrent_first_calls_after_a_fork_share_one_session(store, client):
    client.set("k", "v")

    def work():
        together = threading.Barrier(16)
        threads = [
            threading.Thread(target=lambda number=number: (together.wait(), client.set(f"{number}", "v")))
            for number in range(16)
        ]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()

    for _ in range(5):
        in_forked_child(work)
    assert (store.machine.revision, store.sessions_opened) == (1 + 5 * 16, 1 + 5)


def test_repeated_starts_leave_a_single_background_thread(client):
    threads = threading.active_count()
    for _ in range(5):
        client._thread._start()
    assert client.set("k", "v") == 1
    eventually(lambda: threading.active_count() == threads + 1)  # the others exit as soon as they get a CPU


def test_a_forked_process_does_not_close_reused_descriptors():
    """Daemons close all descriptors that they inherited."""
    wakeups = [Wakeup()]
    inherited = [end.fileno() for end in (wakeups[0].receiver, wakeups[0]._sender)]

    def become_a_daemon():
        for descriptor in inherited:
            os.dup2(2, descriptor)
        wakeups.clear()
        for descriptor in inherited:
            os.fstat(descriptor)

    in_forked_child(become_a_daemon)


def test_a_watch_continues_in_both_parent_and_child_after_a_fork(store, node, client):
    watch = client.watch("k")
    client.set("k", "1")
    assert watch.next(10.0).value == b"1"

    def go_on():
        client.set("k", "2")
        assert watch.next(10.0).value == b"2"

    in_forked_child(go_on)
    assert watch.next(10.0).value == b"2"


def test_a_client_that_was_never_used_has_no_thread_and_no_connection(node):
    """This keeps the parent process of a preforking server free of both."""
    threads = threading.active_count()
    client = zraft.Client([node.endpoint])
    assert threading.active_count() == threads
    in_forked_child(lambda: client.set("k", "v"))
    client.close()


@pytest.mark.parametrize("kind", [zraft.Client, zraft.AsyncClient])
def test_a_pickled_client_keeps_its_settings(kind):
    client = kind("tcp://a:1,tcp://b:2", timeout=3.0)
    copy = pickle.loads(pickle.dumps(client))
    assert type(copy) is kind
    assert (copy._endpoints, copy._timeout) == (("tcp://a:1", "tcp://b:2"), 3.0)


# ---- the client's own thread -------------------------------------------------------------------------------------


def test_a_finalizer_on_the_background_thread_can_use_the_client(client):
    class Entry:
        def __init__(self):
            self.itself = self

        def __del__(self):
            outcomes.append(client.set("k", "gone"))
            others.start()
            others.join()
            idents.append(threading.get_ident())

    outcomes = []
    idents = []
    client.set("k", "v")
    others = threading.Thread(target=lambda: outcomes.append(client.set("k", "w")))
    gc.collect()
    Entry()
    client._thread.act(lambda core: gc.collect())
    deadline = time.monotonic() + 10.0
    while not idents and time.monotonic() < deadline:
        time.sleep(0.01)
    assert outcomes == [2, 3]
    assert idents == [client._thread._ident]
    assert client.get("k") == b"w"


def test_the_background_thread_can_close_its_own_client(node):
    client = zraft.Client([node.endpoint])
    client.set("k", "v")
    client._thread.act(lambda core: client.close())
    with pytest.raises(zraft.Closed):
        while True:
            client.get("k")


@pytest.mark.thorough
def test_timeouts_apply_while_the_background_thread_is_blocked(client):
    client.set("k", "v")
    go_on = threading.Event()
    client._thread.act(lambda core: go_on.wait(30.0))
    for call, error in (
        (lambda: client.set("k", "w", timeout=0.1), zraft.OutcomeUnknown),
        (lambda: client.get("k", timeout=0.1), zraft.Unavailable),
        (lambda: client.status(timeout=0.1), zraft.Unavailable),
    ):
        started = time.monotonic()
        with pytest.raises(error, match="thread"):
            call()
        assert time.monotonic() - started < 0.1 + GRACE_SECONDS + 1.0
    go_on.set()
    assert client.get("k") == b"v"  # the abandoned write was not sent


# ---- signals -----------------------------------------------------------------------------------------------------


@interrupted_by_signals
def test_a_signal_handler_can_use_the_client_during_another_call(client):
    handled = []

    def handle():
        handled.append(client.get("k"))
        client.set("handled", "v")

    with alarm(handle) as set_alarm:
        client.set("k", "v")
        for number in range(300):
            set_alarm(random.uniform(0.00001, 0.001))
            while len(handled) == number:  # a fast machine makes several calls before the signal arrives
                assert client.get("k") == b"v"
                client.set("k", "v")
    assert handled == [b"v"] * 300


@pytest.mark.thorough
@interrupted_by_signals
def test_a_call_interrupted_by_a_signal_does_not_delay_the_next(client):
    class TimeLimit(Exception):
        pass

    def end():
        raise TimeLimit

    interrupted = 0
    longest = 0.0
    with alarm(end) as set_alarm:
        client.set("k", "v")
        for number in range(1000):
            try:
                set_alarm(random.uniform(0.00001, 0.001))
                client.get("k") if number % 2 else client.set("k", "v")
                set_alarm(0.01)
                time.sleep(1.0)
            except TimeLimit:
                interrupted += 1
            started = time.monotonic()
            assert client.get("k") == b"v"
            longest = max(longest, time.monotonic() - started)
    assert interrupted == 1000
    assert longest < 0.5


@interrupted_by_signals
def test_a_watch_interrupted_by_a_signal_loses_no_change(store, client):
    class TimeLimit(Exception):
        pass

    def end():
        raise TimeLimit

    store.write(encode_command(0, 0, 0, Op.OPEN_SESSION))
    session = store.machine.last_applied
    for number in range(1, 5001):
        store.write(encode_command(session, number, number - 1, Op.SET, b"%04d" % number, b"v"))
    seen = []
    interrupted = 0
    with alarm(end) as set_alarm:
        watch = client.watch("", prefix=True, since=0)
        deadline = time.monotonic() + 20.0
        while len(seen) < 5000 and time.monotonic() < deadline:
            try:
                set_alarm(0.0002)
                while True:
                    change = watch.next(10.0)
                    seen.append(change.revision)
            except TimeLimit:
                interrupted += 1
    assert seen == list(range(1, 5001))
    assert interrupted > 10


def test_a_batch_interrupted_by_an_exception_is_taken_again():
    class Interrupted(list):
        def __iter__(self):
            self.__class__ = Whole
            yield self[0]
            raise KeyboardInterrupt

    class Whole(list):
        pass

    changes = [Change(b"k", b"v", 1, 1, 1), Change(b"l", b"v", 1, 1, 1)]
    reader = WatchReader(select("", True), 0, lambda: None)
    reader.subscription.deliver(ChangeBatch(Interrupted(changes), 1), 1)
    with pytest.raises(KeyboardInterrupt):
        reader.next()
    assert reader.revision == 0
    assert [reader.next() for _ in range(3)] == [*changes, None]


@interrupted_by_signals
def test_a_write_interrupted_before_sending_is_never_applied(client):
    def end():
        raise KeyboardInterrupt

    with alarm(end):
        client.set("k", "v")
        go_on = threading.Event()
        client._thread.act(lambda core: go_on.wait(PATIENT_SECONDS))
        with pytest.raises(KeyboardInterrupt):
            # After a stall, the kernel may deliver an alarm to another thread, which would not interrupt this one.
            threading.Timer(0.1, signal.pthread_kill, (threading.get_ident(), signal.SIGALRM)).start()
            client.set("k", "w", timeout=60.0)
        go_on.set()
        assert client.get("k") == b"v"
        assert client.set("k", "x") == 2


# ---- gevent, eventlet, the end of the interpreter ----------------------------------------------------------------


def run_program(program, *arguments):
    done = subprocess.run(
        [sys.executable, "-c", program, *arguments], capture_output=True, text=True, timeout=60, check=False
    )
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout


PATCHED = """
# As gevent and eventlet patch the standard library: threads run when the only real thread sleeps, by time.sleep.
import _thread, sys, threading, time
really_sleep = time.sleep
waiting = []
def start_new_thread(function, arguments, named={}):
    waiting.append((function, arguments))
    return 1
def sleep(seconds):
    while waiting:
        function, arguments = waiting.pop()
        function(*arguments)
    really_sleep(seconds)
for module, name in ((_thread, "start_new_thread"), (threading, "_start_new_thread")):
    setattr(module, name, start_new_thread)
time.sleep = sleep

import zraft
with zraft.Client(sys.argv[1], timeout=5) as client:
    switched = []
    start_new_thread(switched.append, ("meanwhile",))
    print(client.set("k", "v"), client.get("k"), switched)
"""


def test_the_client_works_when_threads_are_patched_into_greenlets(node):
    assert run_program(PATCHED, node.endpoint) == "1 b'v' ['meanwhile']\n"


HANGING_LOG = """
import logging, sys, threading, zraft

def hang(record):
    entered.set()
    threading.Event().wait()

entered, log = threading.Event(), logging.getLogger("zraft.client")
log.addFilter(hang)
with zraft.Client(sys.argv[1], timeout=30) as client:
    client._thread.act(lambda core: log.warning("a"))
    print(entered.wait(30), client.get("missing"))
"""


@pytest.mark.slow
@pytest.mark.parametrize("patches", ["", PATCHED.partition("import zraft")[0]], ids=["threads", "greenlets"])
def test_a_program_works_and_exits_while_its_log_filter_hangs(node, patches):
    assert run_program(patches + HANGING_LOG, node.endpoint) == "True None\n"


def test_calls_during_interpreter_shutdown_do_not_hang(node):
    """Calls from atexit handlers succeed. Later calls fail immediately, because no other thread can run."""
    program = """
import atexit, os, sys, time
atexit.register(lambda: os.write(1, client.get("k")))
import zraft
client = zraft.Client(sys.argv[1], timeout=30)
client.set("k", "served. ")
class Last:
    def __del__(self, write=os.write, clock=time.monotonic, client=client, Unavailable=zraft.Unavailable):
        started = clock()
        try:
            client.get("k")
        except Unavailable as error:
            write(1, f"{error}: {clock() - started < 1}".encode())
sys.modules["last"] = Last()
"""
    assert run_program(program, node.endpoint) == "served. the interpreter is shutting down: True"


def test_running_out_of_descriptors_raises_a_single_clear_error(monkeypatch):
    def no_pair(*_):
        raise OSError(errno.EMFILE, "Too many open files")

    noise = []
    monkeypatch.setattr(sys, "unraisablehook", noise.append)
    monkeypatch.setattr(_socket, "socketpair", no_pair)
    with pytest.raises(zraft.Unavailable, match=facts("thread ... too many open files")):
        zraft.Client("tcp://127.0.0.1:1").get("k", timeout=1)
    gc.collect()
    assert noise == []
