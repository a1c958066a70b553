"""A gRPC client that lets a test decide when frames are sent and whether responses are consumed."""

import asyncio
from collections import defaultdict

import ngh2

PUT, RANGE, WATCH = "/etcdserverpb.KV/Put", "/etcdserverpb.KV/Range", "/etcdserverpb.Watch/Watch"


def framed(message):
    return b"\0" + message.ByteSize().to_bytes(4, "big") + message.SerializeToString()


async def until(condition):
    for _ in range(6000):
        if condition():
            return
        await asyncio.sleep(0.005)
    raise AssertionError("the condition never became true")


class RawClient(asyncio.Protocol):
    def __init__(self, consumes):
        self.session = ngh2.Connection(ngh2.Role.CLIENT, ngh2.Configuration(auto_window_update=consumes))
        self.session.initiate_connection()
        self.headers = defaultdict(dict)
        self.bodies = defaultdict(bytearray)
        self.resets = {}
        self.goaways = 0
        self.closed = False

    def connection_made(self, transport):
        self.transport = transport
        self.flush()

    def connection_lost(self, error):
        self.closed = True

    def data_received(self, data):
        self.session.receive_data(data)
        for event in self.session.events():
            if isinstance(event, ngh2.ResponseReceived | ngh2.TrailersReceived):
                self.headers[event.stream_id].update(event.headers)
            elif isinstance(event, ngh2.DataReceived):
                self.bodies[event.stream_id] += event.data
            elif isinstance(event, ngh2.StreamReset):
                self.resets[event.stream_id] = event.error_code
            elif isinstance(event, ngh2.GoAwayReceived):
                self.goaways += 1
        self.flush()

    def flush(self):
        self.transport.write(self.session.data_to_send())

    def start(self, path, body, headers=(), end=True):
        fields = {":method": "POST", ":scheme": "http", ":path": path, ":authority": "localhost"}
        fields |= {"content-type": "application/grpc", **dict(headers)}
        stream = self.session.send_request([(name.encode(), value.encode()) for name, value in fields.items()])
        self.session.send_data(stream, body if isinstance(body, bytes) else framed(body), end_stream=end)
        self.flush()
        return stream

    async def status(self, stream):
        await until(lambda: b"grpc-status" in self.headers[stream])
        return int(self.headers[stream][b"grpc-status"])

    async def call(self, *args, **options):
        return await self.status(self.start(*args, **options))
