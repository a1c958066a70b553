"""Socket options, tested against a handwritten ZMTP peer that does things libzmq would not."""

import socket
import struct
import subprocess
import sys
import threading
import time
from contextlib import contextmanager, suppress

import pytest
import zmq

from tests.other_servers import GREETING, ready
from tests.patience import PATIENT_SECONDS
from tests.sampling import sampled
from zraft.net.dealer import Dealer
from zraft.net.handshakes import open_monitor
from zraft.net.options import set_options

pytestmark = pytest.mark.slow

PING = b"\x04\x07\x04PING\0\0"
MANY_FRAMES = (b"\0\x05hello" * 9 + PING) * 300  # more than the default high-water mark
READ_LATE = "import sys; from tests.unit.net.test_options import read_late; read_late(sys.argv[1])"


@contextmanager
def connected(kind):
    """Yield a node's ("ROUTER") or client's ("DEALER") socket, and the raw socket connected to it."""
    context = zmq.Context()
    try:
        ours, other = connect_by_hand(context, kind)
        with other:
            yield ours, other
    finally:
        context.destroy(linger=0)


def connect_by_hand(context, kind):
    if kind == "ROUTER":
        ours = context.socket(zmq.ROUTER)
        set_options(ours, 100)
        port = ours.bind_to_random_port("tcp://127.0.0.1")
        other = socket.create_connection(("127.0.0.1", port))
        other.sendall(GREETING + ready(b"DEALER"))
    else:
        with socket.create_server(("127.0.0.1", 0)) as listener:
            ours = Dealer(context, f"tcp://127.0.0.1:{listener.getsockname()[1]}", 100).socket
            other, _ = listener.accept()
        other.sendall(GREETING + ready(b"ROUTER"))
    other.settimeout(5)
    answer = b""
    while len(answer) < 64 + len(ready(kind.encode())):
        answer += other.recv(1000)
    return ours, other


def read_late(kind):
    """Read a socket's frames only after the sender has reset the connection."""
    with connected(kind) as (ours, other):
        other.sendall(MANY_FRAMES)
        time.sleep(0.2)
        other.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))  # so that closing resets
        other.close()
        time.sleep(0.1)
        while ours.poll(200):
            ours.recv()


@pytest.mark.parametrize("kind", sampled(["ROUTER", "DEALER"], every=2))
def test_a_reset_with_unread_frames_does_not_abort_the_process(kind):
    """A paused process sees this when it resumes. The test uses a subprocess because libzmq could abort."""
    run = subprocess.run([sys.executable, "-c", READ_LATE, kind], capture_output=True, text=True, timeout=30)
    assert (run.returncode, run.stderr) == (0, "")


@pytest.mark.parametrize("kind", sampled(["ROUTER", "DEALER"], every=2))
def test_an_idle_connection_gets_no_heartbeats(kind):
    """PING is invalid before ZMTP 3.1, and its response could be delayed by a large frame."""
    with connected(kind) as (_, other):
        other.settimeout(1.2)
        with pytest.raises(TimeoutError):
            other.recv(1)


def test_unread_monitor_events_block_nothing(context):
    """libzmq sends them with blocking calls, mostly from the thread that serves all connections."""
    router = context.socket(zmq.ROUTER)
    monitor = open_monitor(router, zmq.EVENT_BIND_FAILED)

    def cause_events():
        for _ in range(3_000):  # more than the default high-water marks of both ends
            with suppress(zmq.ZMQError):
                router.bind(f"tcp://127.0.0.1:{taken.getsockname()[1]}")

    with socket.create_server(("127.0.0.1", 0)) as taken:
        (thread := threading.Thread(target=cause_events)).start()
        thread.join(PATIENT_SECONDS)
        was_blocked = thread.is_alive()
        for _ in range(3_000):
            monitor.recv_multipart()
        thread.join()
    router.disable_monitor()
    assert not was_blocked
