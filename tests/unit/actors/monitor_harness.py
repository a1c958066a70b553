"""A harness for the monitor."""

from tests.unit.fake_bus import FakeContext, FakeTcpPort, run_batch
from zraft.actors.monitor.actor import QUERY_INTERVAL_MS, Monitor
from zraft.messages import StatusRequest, StatusResponse
from zraft.protocol.status import NodeStatus

SOURCES = ("log_writer", "consensus", "applier", "supervisor")
HEALTHY = {"role": "follower", "leader": "n2", "commit_index": 9, "last_applied": 9, "disk_full": False}


class MonitorHarness:
    def __init__(self, notify=None, shows_names=True):
        self.tcp = FakeTcpPort()
        self.context = FakeContext("monitor", 1, ports={"http": self.tcp})
        self.actor = Monitor(self.context, SOURCES, {"node": "n1", "version": "1.2"}, notify, shows_names)
        self.actor.on_start()

    def get(self, path, connection=1, method="GET"):
        self.context.clock.now_ms += QUERY_INTERVAL_MS
        self.send(f"{method} {path} HTTP/1.1\r\nHost: n1\r\n\r\n".encode(), connection)

    def send(self, data, connection=1):
        self.actor.receive_frames("http", [(connection, data)])
        self.actor.end_batch()

    def say(self, silent=(), **fields):
        """Respond to the latest status query on behalf of all actors except those in `silent`."""
        assert {*HEALTHY, *fields} <= NodeStatus.__optional_keys__  # mypy does not check the names in `status.get`
        asked = [(to, message.token) for to, message in self.context.taken() if isinstance(message, StatusRequest)]
        messages = [(name, StatusResponse(token, {**HEALTHY, **fields})) for name, token in asked if name not in silent]
        run_batch(self.actor, *messages)

    def wait(self, milliseconds):
        self.context.clock.now_ms += milliseconds
        if self.actor.wakeup_ms is not None and self.actor.wakeup_ms <= self.context.now_ms():
            self.actor.wakeup_ms = None
            self.actor.on_wakeup(self.context.now_ms())
            self.actor.end_batch()

    def answer(self, connection=1):
        """Return the status code and body of a connection's only response, and check that it was closed."""
        [data] = [sent for number, sent in self.tcp.sent if number == connection]
        assert connection in self.tcp.finished
        head, _, body = data.decode().partition("\r\n\r\n")
        assert f"Content-Length: {len(body.encode())}" in head
        return int(head.split()[1]), body
