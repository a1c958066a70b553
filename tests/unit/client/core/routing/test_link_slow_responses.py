"""A connection on which a response is slowly arriving does not count as silent."""

import select
import socket
import sys
import threading
import time

import pytest

import zraft

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="requires Linux")]

VALUE = bytes(300_000)
CHUNK_BYTES, CHUNK_SECONDS = 3000, 0.01  # so the value takes a second


def relay(listener, port):
    """Serve a single connection, so that a client that reconnects gets no further response."""
    with listener.accept()[0] as client, socket.create_connection(("127.0.0.1", port)) as node:
        while readable := select.select([client, node], [], [], 10)[0]:
            for source in readable:
                if not (data := source.recv(CHUNK_BYTES)):
                    return
                (node if source is client else client).sendall(data)
            time.sleep(CHUNK_SECONDS)


def test_a_large_response_is_not_interrupted(node, client, monkeypatch):
    client.set("large", VALUE)
    monkeypatch.setattr("zraft.client.core.routing.link.TRANSFER_SECONDS", 0.1)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=relay, args=(listener, node.port), daemon=True).start()
        with zraft.Client(f"127.0.0.1:{listener.getsockname()[1]}", timeout=10) as distant:
            assert distant.get("large") == VALUE
