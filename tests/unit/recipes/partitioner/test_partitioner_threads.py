"""What `Partitioner` does differently: threads, signals, and handlers that cannot be canceled."""

import signal
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from zraft import Closed, InvalidRequest, LockLost
from zraft.local.cluster import eventually
from zraft.recipes import Partitioner
from zraft.recipes.partitioner.runners import PartitionThreads


@pytest.fixture
def start():
    """Return a function that runs a partitioner in a thread, and returns the future of that."""
    with ThreadPoolExecutor(3) as pool, ExitStack() as stops:

        def run(partitioner, handler, **options):
            stops.callback(partitioner.stop)
            return pool.submit(partitioner.run, handler, **options)

        yield run


def test_processes_share_the_partitions_and_hand_them_over(client, other, start):
    def owners():
        return sorted(value for _, value in client.range("owners/"))

    def handler(client, name):
        def serve(partition):
            client.set(f"owners/{partition.number}", name, fence=partition)
            partition.wait()

        return serve

    first = Partitioner(client, "a", 4)
    running = start(first, handler(client, "first"))
    eventually("one has all", lambda: owners() == [b"first"] * 4)
    start(Partitioner(other, "a", 4), handler(other, "second"))
    eventually("each has two", lambda: owners() == [b"first"] * 2 + [b"second"] * 2)
    with pytest.raises(InvalidRequest, match="count=5 here, but count=4"):
        Partitioner(other, "a", 5).run(print)
    first.stop()
    assert running.result(30) is None
    eventually("the other has all", lambda: owners() == [b"second"] * 4)


def test_a_handler_that_outlasts_a_stop_keeps_its_partition_until_it_returns(client, other, start, monkeypatch):
    monkeypatch.setattr(PartitionThreads, "return_seconds", 0.01)
    may_end, old, new = threading.Event(), [], []
    first = Partitioner(client, "a", 1)
    running = start(first, lambda partition: old.append(partition) or may_end.wait(60), grace=0.05)
    eventually("the handler runs", lambda: old)
    first.stop()
    start(Partitioner(other, "a", 1), lambda partition: new.append(partition) or partition.wait())
    running.result(30)
    client.set("data", "late", fence=old[0])
    assert old[0].wait(60) and not old[0].lost and not new
    may_end.set()
    eventually("the partition moves", lambda: new)
    with pytest.raises(LockLost):
        client.set("data", "too late", fence=old[0])


def test_a_handler_that_hangs_is_fenced_after_its_timeout(client, start):
    may_end, calls = threading.Event(), []
    start(Partitioner(client, "a", 1), lambda each: calls.append(each) or may_end.wait(60), timeout=0.2, grace=0)
    eventually("the handler is called again", lambda: len(calls) > 1)
    with pytest.raises(LockLost):
        client.set("data", "late", fence=calls[0])
    may_end.set()


def test_an_exit_with_an_error_status_is_logged_as_an_error(client, caplog):
    with pytest.raises(SystemExit):
        Partitioner(client, "a", 1).run(lambda partition: sys.exit(3))
    assert [(each.levelname, each.message) for each in caplog.records] == [
        ("ERROR", "partitioner 'a' has ended with SystemExit(3)")
    ]


def test_a_handler_that_raises_is_logged_and_restarted(client, caplog):
    partitioner, calls = Partitioner(client, "a", 1), []

    def fail_once(partition):
        calls.append(partition.token)
        if len(calls) == 1:
            raise ValueError("bad")
        partitioner.stop()

    partitioner.run(fail_once)
    assert len(calls) == 2 and calls[0] < calls[1] and [each.exc_info[0] for each in caplog.records] == [ValueError]


def test_a_signal_stops_the_run_and_a_second_interrupt_skips_the_grace(client, monkeypatch):
    monkeypatch.setattr(PartitionThreads, "return_seconds", 0.01)
    previous, may_end = signal.getsignal(signal.SIGTERM), threading.Event()

    def serve(partition):
        signal.raise_signal(signal.SIGTERM)
        partition.wait()
        signal.raise_signal(signal.SIGINT)
        may_end.wait()

    Partitioner(client, "a", 1).run(serve, grace=3600, handle_signals=True)
    assert signal.getsignal(signal.SIGTERM) is previous
    may_end.set()
    eventually("the keys are gone", lambda: client.range("a/") == [])


def test_closing_the_client_ends_the_run(client, start):
    started = []
    running = start(Partitioner(client, "a", 1), lambda partition: started.append(partition) or partition.wait())
    eventually("the handler runs", lambda: started)
    client.close()
    assert isinstance(running.exception(30), Closed) and started[0].lost


async def coroutine(partition):
    raise AssertionError


@pytest.mark.parametrize(
    ("handler", "message"),
    [
        (coroutine, "use AsyncPartitioner"),
        (lambda partition: coroutine(partition), "use AsyncPartitioner"),
        (lambda: None, "run: handler must be a function that takes the partition"),
    ],
)
def test_an_unusable_handler_is_an_error(client, handler, message):
    with pytest.raises(TypeError, match=message):
        Partitioner(client, "a", 1).run(handler)
    assert client.range("a/") == []


@pytest.mark.parametrize("count", [0, -1, 10_001, 2.0, True, "2", None])
def test_an_invalid_count_is_an_error(client, count):
    with pytest.raises(InvalidRequest, match="count must be an integer from 1 to 10000"):
        Partitioner(client, "a", count)
