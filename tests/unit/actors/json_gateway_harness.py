"""A harness for the JSON lines gateway."""

import json

from tests.unit.fake_bus import Clock, FakeContext, FakePort, FakeTcpPort
from zraft.actors.json_gateway import JsonGateway
from zraft.protocol.codec import Op, Query, decode_command, decode_query, encode_result
from zraft.protocol.kinds import RequestKind
from zraft.protocol.wire.clients import ResponseStatus, TermReport, pack_responses, pack_term_report, unpack_requests

HERE, THERE, NEW = "tcp://127.0.0.1:7101", "tcp://127.0.0.1:7102", "tcp://127.0.0.1:7104"


class JsonGatewayHarness:
    """A gateway connected to a fake leader. `serve` responds to the pending requests."""

    def __init__(self):
        self.clock = Clock()
        self.tcp, self.cluster = FakeTcpPort(), FakePort()
        ports = {"json": self.tcp, "cluster": self.cluster}
        self.context = FakeContext("json_gateway", clock=self.clock, ports=ports)
        self.actor = JsonGateway(self.context, [HERE, THERE])
        self.actor.on_start()
        self.store = {}
        self.revision = 0
        self.members = [HERE, THERE]

    def bytes_in(self, *frames):
        self.actor.receive_frames("json", list(frames))
        self.actor.end_batch()

    def line(self, number, **fields):
        self.bytes_in((number, json.dumps(fields).encode() + b"\n"))

    def serve(self):
        """Respond to all requests, including any follow-up requests."""
        while self.cluster.sent:
            sent, self.cluster.sent = self.cluster.sent, []
            frames = []
            for endpoint, frame in sent:
                items = [item for item in unpack_requests(frame) if item[1] != RequestKind.CLUSTER]
                responses = [(number, ResponseStatus.OK, self.answer(kind, body)) for number, kind, body in items]
                frames.append((endpoint, pack_responses(1, responses)))
            self.actor.receive_frames("cluster", frames)
            self.actor.end_batch()

    def answer(self, kind, body):
        if kind == RequestKind.READ:
            query, (key, *_) = decode_query(body)
            assert query == Query.GET
            value = self.store.get(key)
            return encode_result(0, None if value is None else (key, value, 1, 1, 1), self.revision)
        if kind == RequestKind.PING:
            return b""
        if kind == RequestKind.ENDPOINTS:
            return json.dumps(self.members).encode()
        if kind == RequestKind.TERM:
            return pack_term_report(TermReport(7, 1, 1))
        assert kind == RequestKind.WRITE
        _, _, _, op, arguments = decode_command(body)
        if op == Op.OPEN_SESSION:
            return encode_result(0, 77)
        self.revision += 1
        self.store[arguments[0]] = arguments[1]
        return encode_result(0, self.revision)

    def responses(self, number=1):
        """Return the responses sent to a connection since the last call."""
        mine = b"".join(data for to, data in self.tcp.sent if to == number)
        self.tcp.sent = [(to, data) for to, data in self.tcp.sent if to != number]
        assert not mine or mine.endswith(b"\n")
        return [json.loads(line) for line in mine.splitlines()]

    def pass_time(self, seconds):
        end_ms = self.clock.now_ms + int(seconds * 1000)
        while self.actor.wakeup_ms is not None and self.actor.wakeup_ms <= end_ms:
            self.clock.now_ms, self.actor.wakeup_ms = max(self.clock.now_ms, self.actor.wakeup_ms), None
            self.actor.on_wakeup(self.clock.now_ms)
            self.actor.end_batch()
        self.clock.now_ms = end_ms
