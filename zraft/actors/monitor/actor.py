"""Says how the node is: over HTTP, at `/livez`, `/readyz` and `/metrics`, and to the service manager. Nothing can be
changed here, and no key, value or client is named.

It asks the other actors for each request, so it answers also while there is no leader, or a disk hangs.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from zraft.actors.monitor.health import why_not_alive, why_not_ready
from zraft.actors.monitor.metrics import expose
from zraft.bus.actor import Actor, Context, earliest
from zraft.bus.status_gatherer import StatusGatherer
from zraft.messages import Stalled, StatusReply
from zraft.status import NodeStatus, ProcessStatus

MAX_REQUEST_BYTES = 16 * 1024
CATCH_UP_MS = 2_000
"""How long `/readyz` waits until the node has applied what was committed when it was asked."""
ASK_AGAIN_MS = 20
"""How often the other actors are asked at most, however many requests come."""
ANNOUNCE_MS = 1_000
"""How often the service manager may be told something new."""
METRICS_TYPE = "text/plain; version=0.0.4; charset=utf-8"
PAGES = ("/livez", "/readyz", "/metrics")
END_OF_REQUEST = re.compile(rb"\r?\n\r?\n")


class Reader(NamedTuple):
    """Who waits for a page. For `/readyz`: `committed`: up to where entries were committed when it was asked for; None:
    not known yet. `until_ms`: how long these may take to be applied."""

    connection: int
    method: str
    path: str
    committed: int | None
    until_ms: int


class Monitor(Actor):
    """`sources`: the other actors, and the supervisor. `facts`: what else belongs to the node's status. `notify`: tells
    the service manager; None: there is none."""

    name = "monitor"

    def __init__(
        self, context: Context, sources: Sequence[str], facts: ProcessStatus, notify: Callable[[str], None] | None
    ) -> None:
        super().__init__(context)
        self.tcp: Any = context.ports.get("http")  # None: only the service manager is told
        self.notify = notify
        self.announce_ms = 0
        self.announced = ""
        self.facts = facts
        self.statuses = StatusGatherer(context, sources, self.status)
        self.requests: dict[int, bytes] = {}  # by connection: what has come of a request
        self.asked: set[int] = set()  # the connections whose request is complete
        self.readers: list[Reader] = []  # for whom the actors are to be asked
        self.ask_ms = 0
        self.handlers |= {StatusReply: self.statuses.on_status_reply, Stalled: self.statuses.on_stalled}

    def on_start(self) -> None:
        """End the connections of the incarnation before, which nobody would answer."""
        if self.tcp is not None:
            self.tcp.drop_all()
        if self.notify is not None:
            self.announce_ms = self.context.now_ms()
            self.wakeup_ms = self.announce_ms

    def on_neighbour_restarted(self, name: str) -> None:
        """Ask it again."""
        self.statuses.on_neighbour_restarted(name)

    def on_wakeup(self, now_ms: int) -> None:
        """Answer without the actors that did not answer in time. `end_batch` does the rest."""
        self.statuses.on_wakeup(now_ms)

    def end_batch(self) -> None:
        """Ask the actors once for all who wait, and be called when that is due again."""
        now_ms = self.context.now_ms()
        if self.notify is not None and now_ms >= self.announce_ms:
            self.announce_ms = now_ms + ANNOUNCE_MS
            self.statuses.ask(self.announce)
        if self.readers and now_ms >= self.ask_ms:
            self.ask_ms = now_ms + ASK_AGAIN_MS
            readers, self.readers = self.readers, []
            self.statuses.ask(lambda fields, missing: self.on_status(readers, fields, missing))
        announce_ms = None if self.notify is None else self.announce_ms
        self.wakeup_ms = earliest(self.statuses.next_wakeup(), self.ask_ms if self.readers else None, announce_ms)

    def announce(self, fields: NodeStatus, missing: set[str]) -> None:
        """Tell the service manager what is new. The service counts as started once the data is loaded: the first of
        three machines must not wait for the others."""
        assert self.notify is not None
        leader = "leads" if fields.get("role") == "leader" else f"follows {fields.get('leader')}"
        text = f"STATUS={why_not_ready(fields, missing) or leader}"
        if fields.get("role", "recovering") != "recovering" and not fields.get("loading"):
            text = f"READY=1\n{text}"
        if text != self.announced:
            self.announced = text
            self.notify(text)

    def receive_frames(self, port: str, frames: list[tuple[int, bytes]]) -> None:
        """Bytes of connections; none: the other end has gone, or sends no more."""
        for connection, data in frames:
            if connection in self.asked:
                continue  # its request is complete
            request = self.requests.pop(connection, b"") + data
            end = END_OF_REQUEST.search(request)
            if end or (request and not data):
                self.asked.add(connection)
                self.on_request(connection, request[: end.start()] if end else request)
            elif not data:
                self.tcp.finish(connection)
            elif len(request) > MAX_REQUEST_BYTES:
                text = f"a request has at most {MAX_REQUEST_BYTES} bytes\n"
                self.answer(connection, "GET", "431 Request Header Fields Too Large", text)
            else:
                self.requests[connection] = request

    def on_request(self, connection: int, head: bytes) -> None:
        """Take `METHOD PATH HTTP/1.1` and its header lines, which do not matter."""
        method, _, rest = head.partition(b"\n")[0].decode("latin-1").strip().partition(" ")
        path = rest.partition(" ")[0].partition("?")[0]
        if method not in ("GET", "HEAD"):
            self.answer(connection, method, "405 Method Not Allowed", f"this port takes GET {' or '.join(PAGES)}\n")
        elif path not in PAGES:
            self.answer(connection, method, "404 Not Found", f"there are {', '.join(PAGES)}\n")
        else:
            self.readers.append(Reader(connection, method, path, None, self.context.now_ms() + CATCH_UP_MS))

    def on_status(self, readers: Sequence[Reader], fields: NodeStatus, missing: set[str]) -> None:
        """The actors have answered."""
        metrics = ""
        for reader in readers:
            if reader.path == "/readyz":
                self.answer_readiness(reader, fields, missing)
            elif reader.path == "/livez":
                self.answer_health(reader, why_not_alive(missing))
            else:
                metrics = metrics or expose({**self.facts, **fields, "disk_busy": "log_writer" in missing})
                self.answer(reader.connection, reader.method, "200 OK", metrics, METRICS_TYPE)

    def answer_readiness(self, reader: Reader, fields: NodeStatus, missing: set[str]) -> None:
        """Answer `/readyz` once the state has what was committed when it was asked for first, or the time is over."""
        reason = why_not_ready(fields, missing)
        if not reason:
            reader = reader._replace(committed=reader.committed or fields["commit_index"])
            behind = (reader.committed or 0) - fields["last_applied"]
            if behind > 0 and self.context.now_ms() < reader.until_ms:
                self.readers.append(reader)
                return
            if behind > 0:
                reason = f"it has not applied {behind} entries that were committed {CATCH_UP_MS // 1000} s ago"
        self.answer_health(reader, reason)

    def answer_health(self, reader: Reader, reason: str) -> None:
        """200, or 503 with the reason."""
        status = "503 Service Unavailable" if reason else "200 OK"
        self.answer(reader.connection, reader.method, status, f"{reason or 'ok'}\n")

    def answer(
        self, connection: int, method: str, status: str, text: str, kind: str = "text/plain; charset=utf-8"
    ) -> None:
        """Send the answer and close the connection."""
        body = text.encode()
        fields = f"Content-Type: {kind}\r\nContent-Length: {len(body)}\r\nAllow: GET, HEAD\r\nConnection: close"
        head = f"HTTP/1.1 {status}\r\n{fields}\r\n\r\n".encode()
        self.asked.discard(connection)
        self.tcp.send(connection, head if method == "HEAD" else head + body)
        self.tcp.finish(connection)
