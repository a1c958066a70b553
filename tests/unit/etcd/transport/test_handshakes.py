"""The queue of TLS handshakes, with a simulated clock and a stand-in for OpenSSL."""

import asyncio
import ssl
import weakref
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from zraft.etcd.gateway import Gateway
from zraft.etcd.transport.handshakes import HandshakeQueue
from zraft.etcd.transport.tls import RECORD_BYTES, RejectionLog, TlsConnection

STEP_SECONDS = 0.003


class Rig:
    """`steps` has the input of each step of a handshake. No handshake completes."""

    def __init__(self):
        self.now, self.steps, self.queue = 0.0, [], HandshakeQueue()

    def monotonic(self):
        return self.now

    def wrap_bio(self, incoming, outgoing, server_side):
        def do_handshake():
            self.now += STEP_SECONDS
            self.steps.append(incoming.read())
            raise RuntimeError("a mistake") if self.steps[-1] == b"fail" else ssl.SSLWantReadError()

        return SimpleNamespace(do_handshake=do_handshake)

    def connect(self, data, after_seconds=0):
        connection, tcp = TlsConnection(self, asyncio.Protocol(), RejectionLog(), self.queue), Mock()
        tcp.is_closing = lambda: tcp.abort.called or tcp.close.called
        connection.connection_made(tcp)
        self.now += after_seconds
        connection.data_received(data)
        return connection

    async def iteration(self):
        self.steps = []
        await asyncio.sleep(0)
        return self.steps


@pytest.fixture
def rig(monkeypatch):
    rig = Rig()
    monkeypatch.setattr("zraft.etcd.transport.handshakes.monotonic", rig.monotonic)
    monkeypatch.setattr("zraft.etcd.transport.tls.time", rig)
    return rig


async def test_handshakes_get_as_much_time_as_the_other_work(rig):
    for _ in range(16):
        rig.connect(b"hello")
    for other_seconds, steps in ((0, 2), (9.5 * STEP_SECONDS, 10), (0, 2), (0, 2), (0, 0)):
        rig.now += other_seconds
        assert len(await rig.iteration()) == steps


async def test_later_steps_do_not_lengthen_the_next_slice(rig):
    a, _, c, *_ = map(rig.connect, (b"a", b"b", b"c", b"d", b"e"))
    assert await rig.iteration() == [b"a", b"b"]
    for _ in range(5):
        a.data_received(b"more")
    c.data_received(b", continued")
    assert await rig.iteration() == [b"c, continued", b"d"]


async def test_only_the_time_of_the_client_counts_toward_the_timeout(rig, monkeypatch):
    call_later = Mock()
    monkeypatch.setattr("zraft.etcd.transport.tls.asyncio", Mock(get_running_loop=lambda: Mock(call_later=call_later)))
    connection = rig.connect(b"hello", after_seconds=4)
    call_later.return_value.cancel.assert_called_once()
    rig.now += 20
    await rig.iteration()
    connection.data_received(b"more")
    assert [call.args for call in call_later.call_args_list] == [(10, connection.abort), (6, connection.abort)]
    call_later.return_value.cancel.assert_called_once()


@pytest.mark.parametrize("end", ["close", "abort"])
async def test_a_connection_that_ends_in_the_queue_costs_no_handshake(rig, end):
    """Timeouts close a connection. Eviction and shutdown abort it."""
    getattr(rig.connect(b"a"), end)()
    rig.connect(b"b")
    assert await rig.iteration() == [b"b"]


async def test_a_client_that_gives_up_is_freed_before_its_handshake(rig):
    connection = rig.connect(b"hello")
    connection.eof_received()
    connection.connection_lost(None)
    connection = weakref.ref(connection)
    assert connection() is None
    assert not rig.steps


async def test_a_handshake_in_progress_does_not_wait(rig):
    """Its last bytes may carry a request, which the end of the connection must not overtake."""
    connection = rig.connect(b"hello")
    await rig.iteration()
    connection.data_received(b"finished")
    assert rig.steps == [b"hello", b"finished"]


async def test_a_queued_connection_buffers_at_most_one_record(rig):
    connection = rig.connect(bytes(RECORD_BYTES))
    assert not rig.steps
    connection.data_received(b"x")
    assert sum(map(len, rig.steps)) == RECORD_BYTES + 1
    timeout = connection._timeout
    await rig.iteration()
    assert connection._timeout is timeout, "a second slot would start a timeout that nothing cancels"


async def test_an_exception_ends_only_its_own_connection(rig, caplog):
    failing, other = rig.connect(b"fail"), rig.connect(b"hello")
    assert await rig.iteration() == [b"fail", b"hello"]
    assert (failing.is_closing(), other.is_closing()) == (True, False)
    assert "a mistake" in caplog.text


def test_the_connections_of_a_gateway_share_one_queue():
    gateway = Gateway(Mock(), "127.0.0.1", 0, certificates=Mock())
    gateway._http1 = gateway._rpc = Mock()
    assert gateway._accept()._queue is gateway._accept()._queue
