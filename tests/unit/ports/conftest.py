from math import inf

import pytest
import zmq

from tests.unit.ports.port_bench import Scene
from zraft.net import options


@pytest.fixture(params=[False, True], ids=["plain", "curve"])
def scene(request, context, monkeypatch):
    monkeypatch.setitem(options._OPTIONS, zmq.HANDSHAKE_IVL, 0)  # so that only the guard closes connections
    monkeypatch.setitem(options._OPTIONS, zmq.TCP_MAXRT, 0)  # or the kernel drops a client that does not read for 4 s
    monkeypatch.setattr("zraft.ports.connection.TCP_TIMEOUT_SECONDS", inf)  # and so does the guard
    with Scene(context, request.param) as scene:
        yield scene
