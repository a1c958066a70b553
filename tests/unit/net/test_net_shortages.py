"""A socket or thread that cannot be created leaks nothing, and can be tried again."""

import errno

import pytest
import zmq

from tests.unit.eventually import eventually
from zraft.net import lookup, shared_context
from zraft.net.dealer import Dealer
from zraft.net.handshakes import open_monitor
from zraft.ports.cluster import ClusterPort


def out_of_descriptors(*arguments):
    raise zmq.ZMQError(errno.EMFILE)


class RecordingContext(zmq.Context):
    """Keeps its sockets, so that the garbage collector does not close a leaked one."""

    created = ()

    def socket(self, *arguments):
        self.created += (super().socket(*arguments),)
        return self.created[-1]


@pytest.fixture
def context():
    context = RecordingContext()
    yield context
    context.destroy(linger=0)


def test_a_monitor_that_cannot_start_is_closed(context, monkeypatch):
    monkeypatch.setattr(zmq.Socket, "monitor", out_of_descriptors)
    with pytest.raises(zmq.ZMQError):
        open_monitor(context.socket(zmq.DEALER), zmq.EVENT_ALL)
    assert [socket.closed for socket in context.created] == [False, True]


def test_a_dealer_that_cannot_connect_is_closed(context, monkeypatch):
    monkeypatch.setattr(Dealer, "maintain", out_of_descriptors)
    with pytest.raises(zmq.ZMQError):
        Dealer(context, "tcp://127.0.0.1:1", 10)
    assert [socket.closed for socket in context.created] == [True]


def test_a_context_that_cannot_start_is_terminated(context, monkeypatch):
    monkeypatch.setattr(RecordingContext, "socket", out_of_descriptors)
    monkeypatch.setattr(zmq, "Context", lambda: context)
    with pytest.raises(zmq.ZMQError):
        shared_context.SharedContext(object())
    assert context.closed


def test_the_cluster_port_sends_again_after_a_shortage(context, monkeypatch):
    router = context.socket(zmq.ROUTER)
    endpoint = f"tcp://127.0.0.1:{router.bind_to_random_port('tcp://127.0.0.1')}"
    port = ClusterPort(context)
    with monkeypatch.context() as patch:
        patch.setattr(RecordingContext, "socket", out_of_descriptors)
        assert port.send(endpoint, b"lost") is False
    eventually(lambda: port.send(endpoint, b"sent"))
    assert router.recv_multipart()[1] == b"sent"
    port.close()


def test_a_lookup_begins_again_after_its_thread_could_not_start(monkeypatch):
    def out_of_threads(*arguments):
        raise RuntimeError("can't start new thread")

    pending = lookup.Lookup("tcp://127.0.0.1:1")
    with monkeypatch.context() as patch:
        patch.setattr(lookup.native, "start_new_thread", out_of_threads)
        pending.begin(is_connected=False)
    pending.begin(is_connected=False)
    eventually(lambda: pending.address == "tcp://127.0.0.1:1")
