"""Writes and reads a key in the local cluster, with only pyzmq and msgpack. See docs/internals/protocol.md."""

import time

import zmq
from msgpack import packb, unpackb

NODES = ["tcp://127.0.0.1:7101", "tcp://127.0.0.1:7102", "tcp://127.0.0.1:7103"]
WRITE, READ = 1, 2
OK, NOT_LEADER, BUSY, UNKNOWN = 0, 1, 2, 3
OPEN_SESSION, SET, GET = 1, 3, 1


def call(kind, request):
    for node in NODES * 30:  # a retry is safe, because a session executes each number once
        with zmq.Context.instance().socket(zmq.DEALER) as socket:
            socket.linger = 0
            socket.connect(node)
            socket.send(packb([1, [[7, kind, packb(request)]]]))  # version 1, request_id 7
            if not socket.poll(2000):
                continue
            _, _, [[_, status, body]] = unpackb(socket.recv())
        if status == OK:
            code, *result = unpackb(body)
            if code != 0:
                raise RuntimeError(f"result code {code}: {result}")
            return result
        if status not in (NOT_LEADER, BUSY, UNKNOWN):
            raise RuntimeError(f"status {status}: {body}")
        time.sleep(0.05)
    raise TimeoutError("no leader has responded")


[session] = call(WRITE, [0, 0, 0, OPEN_SESSION])
call(WRITE, [session, 1, 0, SET, b"greeting", b"hello"])
[key, value, *_], revision = call(READ, [GET, b"greeting"])
print(value.decode())  # hello
