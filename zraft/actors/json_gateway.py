"""Reads and writes of keys as JSON lines over plain TCP, for people with nc, for shells and for other languages.

This actor is a client of the cluster like any other. It has a session of its own and runs the client's protocol core,
so a line that is sent to any node finds the leader, and a retry is applied once.
"""

from __future__ import annotations

import json
import re
from collections import deque
from collections.abc import Iterable, Sequence
from typing import Any

from zraft.bus.actor import Actor, Context, earliest
from zraft.bus.ports import ClusterPort
from zraft.bus.tcp_port import TcpPort
from zraft.client import requests, txn
from zraft.client.pages import read_pages
from zraft.client.protocol.core import ClientCore
from zraft.errors import InvalidRequest, OutcomeUnknown, ZraftError
from zraft.status import JsonGatewayStatus

TIMEOUT_SECONDS = 5.0
MAX_LINE_BYTES = 2 * 1024 * 1024
MAX_WAITING_LINES = 10_000  # a connection with more lines that wait is closed,
MAX_WAITING_BYTES = 8 * 1024 * 1024  # or with more bytes of them
ANSWER_BYTES = 64 * 1024  # about so many bytes of answers are sent at once
RETRY_MS = 50  # when to try again to send to a client that reads too slowly
FIELDS = {
    "get": ("key", "value"),  # a value is passed over: some programs send the same fields with all requests
    "set": ("key", "value"),
    "delete": ("key",),
    "cas": ("key", "expected", "value"),
    "range": ("key",),
}
"""What each request has, besides `op` and `id`."""
READS = ("get", "range")


class Connection:
    """One TCP connection. Its lines are executed one after the other, so a get sees what the set before it wrote."""

    def __init__(self) -> None:
        self.buffer = bytearray()  # the beginning of a line whose end has not come yet
        self.lines: deque[bytes] = deque()  # lines that wait
        self.waiting_bytes = 0  # the size of these lines
        self.busy = False  # whether the cluster is executing a line
        self.has_begun = False  # whether the first line was read
        self.request_id = ""  # the `id` of the line that is being executed, as it goes into the answer
        self.answers = bytearray()  # answers that were not sent yet
        self.ended = False  # whether the client sends no more lines; those that it has sent are still answered
        self.closing = False  # whether further lines are ignored, because the client broke a rule

    def say(self, fields: dict[str, Any]) -> None:
        self.busy = False
        answer = json.dumps(fields, ensure_ascii=False)
        self.answers += f"{answer[:-1]}{self.request_id}}}\n".encode()


class JsonGateway(Actor):
    """`endpoints`: client endpoints of the cluster, this node's first. `may_write`: whether `set` is allowed."""

    name = "json_gateway"

    def __init__(self, context: Context, endpoints: Sequence[str], may_write: bool = True) -> None:
        super().__init__(context)
        self.may_write = may_write
        self.tcp: TcpPort = context.ports["json"]
        self.cluster: ClusterPort = context.ports["cluster"]
        self.core = ClientCore(endpoints, context.rng)
        self.connections: dict[int, Connection] = {}
        self.dropped = 0

    def on_start(self) -> None:
        """Close the connections of the former incarnation, whose clients would wait in vain, and the links, whose late
        answers would be taken for answers to this incarnation."""
        self.tcp.drop_all()
        self.cluster.drop_all()

    # --- lines in

    def receive_frames(self, port: str, frames: list[Any]) -> None:
        if port == "cluster":
            now = self.now()
            for endpoint, frame in frames:
                self.core.on_frame(endpoint, frame, now)
            return
        for number, data in frames:
            self.on_bytes(number, data)

    def on_bytes(self, number: int, data: bytes) -> None:
        """Take bytes of one connection. Without any, the other end sends no more."""
        connection = self.connections.get(number)
        if connection is None:
            connection = self.connections[number] = Connection()
        if connection.closing:
            return
        if not data:
            connection.ended = True
            data = b"\n"  # the last line may have no end
        connection.buffer += data
        if b"\n" in data:
            *lines, rest = bytes(connection.buffer).split(b"\n")
            connection.buffer = bytearray(rest)
            wanted = [line for line in lines if line.strip()]
            connection.lines.extend(wanted)
            connection.waiting_bytes += sum(map(len, wanted))
        if len(connection.buffer) > MAX_LINE_BYTES:
            self.drop(connection, f"a line of more than {MAX_LINE_BYTES} bytes")
        elif len(connection.lines) > MAX_WAITING_LINES or connection.waiting_bytes > MAX_WAITING_BYTES:
            why = f"more than {MAX_WAITING_LINES} lines or {MAX_WAITING_BYTES} bytes wait: read answers meanwhile"
            self.drop(connection, why)

    def drop(self, connection: Connection, why: str) -> None:
        """Answer with an error, take no more lines, and close the connection."""
        self.dropped += 1
        connection.closing = True
        connection.buffer.clear()
        connection.lines.clear()
        connection.request_id = ""
        connection.say({"ok": False, "error": why})

    def on_line(self, connection: Connection, line: bytes) -> None:
        connection.waiting_bytes -= len(line)
        connection.request_id = ""
        is_first, connection.has_begun = not connection.has_begun, True
        try:
            fields = json.loads(line, object_pairs_hook=fields_of)
            if not isinstance(fields, dict):
                raise InvalidRequest("a request is a JSON object")
            if "id" in fields:
                connection.request_id = f', "id": {json.dumps(fields["id"], allow_nan=False)}'
            self.submit(fields, connection)
        except (ValueError, RecursionError) as error:
            if is_first and is_other_protocol(line):
                self.drop(connection, "this port takes lines of JSON, no HTTP and no other protocol")
                return
            self.dropped += 1
            connection.say({"ok": False, "error": f"not JSON: {error}"})
        except InvalidRequest as error:
            self.dropped += 1
            connection.say({"ok": False, "error": str(error)})

    def submit(self, fields: dict[str, Any], connection: Connection) -> None:
        op = fields.get("op")
        if not isinstance(op, str) or op not in FIELDS:
            raise InvalidRequest(f"unknown op {json.dumps(op)[:40]}: this port knows {_listed(FIELDS)}")
        known = ("op", *FIELDS[op], "id")
        unknown = [name for name in fields if name not in known][:5]
        if unknown:
            names = ", ".join(json.dumps(name)[:40] for name in unknown)
            raise InvalidRequest(f'unknown field {names}: this port knows {_listed(known)} for "{op}"')
        if op not in READS and not self.may_write:
            raise InvalidRequest("this port only reads: the node's configuration says `json_role: read`")
        request = request_of(op, fields)

        def on_done(value: Any, error: ZraftError | None) -> None:
            if connection.closing:
                return
            if isinstance(error, OutcomeUnknown):
                connection.say({"ok": False, "error": str(error), "outcome": "unknown"})
            elif error is not None:
                connection.say({"ok": False, "error": str(error)})
            else:
                connection.say(answer_of(op, value))

        connection.busy = True
        self.core.submit(request, self.now() + TIMEOUT_SECONDS, on_done)

    # --- answers out

    def end_batch(self) -> None:
        """Send answers, begin the next lines, and send what the client's core needs for them."""
        now = self.now()
        for endpoint in self.core.refused_endpoints():
            if self.cluster.is_writable(endpoint):
                self.core.on_writable(endpoint, now)
        self.core.tick(now)
        for endpoint in self.core.dropped_endpoints():
            self.cluster.drop(endpoint)
        is_late = [not self.serve(*item) for item in list(self.connections.items())]
        for outgoing in self.core.frames_to_send(now):
            self.context.kill_point()
            if not self.cluster.send(outgoing.endpoint, outgoing.frame):
                self.core.on_send_failed(outgoing, now)
        wakeup = self.core.next_wakeup(now)
        core_ms = None if wakeup is None else int(wakeup * 1000) + 1
        self.wakeup_ms = earliest(core_ms, self.context.now_ms() + RETRY_MS if any(is_late) else None)

    def serve(self, number: int, connection: Connection) -> bool:
        """Send the answers that are there, and begin the lines that can be begun. Returns False if not all could be
        sent."""
        while True:
            while connection.lines and not connection.busy and len(connection.answers) < ANSWER_BYTES:
                self.on_line(connection, connection.lines.popleft())
            if not connection.answers:
                break
            if not self.tcp.send(number, bytes(connection.answers)):
                return False
            connection.answers.clear()
        finished = connection.closing or (connection.ended and not connection.busy)
        if finished:
            self.tcp.finish(number)
        if finished or not self.tcp.is_open(number):
            del self.connections[number]
        return True

    def on_wakeup(self, now_ms: int) -> None:
        """Let `end_batch` call the client's core, whose time has come."""

    def now(self) -> float:
        return self.context.now_ms() / 1000

    def status(self) -> JsonGatewayStatus:
        return {"json_connections": len(self.connections), "json_dropped_in": self.dropped}


def is_other_protocol(line: bytes) -> bool:
    """Whether a connection may come from a browser. `line`: its first line, which is no JSON.

    A web page can have the browser of its visitor connect to this port and send lines of JSON, but not at the beginning
    of the connection. That is a request of HTTP, with any method, or a binary message of TLS or STUN."""
    return not line.lstrip().startswith(b"{") and re.search(rb"HTTP/\d|[\x00-\x08\x0e-\x1f]", line) is not None


def fields_of(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    """Return the fields of a JSON object. Raises InvalidRequest if it has a field twice, because one of the two would
    be ignored."""
    fields: dict[str, Any] = {}
    for name, value in pairs:
        if name in fields:
            raise InvalidRequest(f"{json.dumps(name)[:40]} is given twice")
        fields[name] = value
    return fields


def text(fields: dict[str, Any], name: str) -> bytes:
    value = fields.get(name)
    if not isinstance(value, str):
        raise InvalidRequest(f'"{name}" is text and must be given')
    try:
        return value.encode()
    except UnicodeEncodeError:
        raise InvalidRequest(f'"{name}" has a character that is none (half of a surrogate pair)') from None


def request_of(op: str, fields: dict[str, Any]) -> requests.Request:
    key = text(fields, "key")
    if op == "set":
        return requests.set_key(key, text(fields, "value"))
    if op == "delete":
        return requests.delete_key(key)
    if op == "cas":
        if "expected" not in fields:
            raise InvalidRequest('"expected" must be given: text, or null if the key must be absent')
        expected = None if fields["expected"] is None else text(fields, "expected")
        return requests.compare_and_set(key, expected, text(fields, "value"))
    return next(read_pages(txn.read(txn.prefix(key)))) if op == "range" else requests.get_at_revision(key)


def answer_of(op: str, value: Any) -> dict[str, Any]:
    if op == "set":
        return {"ok": True, "revision": value}
    if op in ("delete", "cas"):
        return {"ok": True, {"delete": "deleted", "cas": "swapped"}[op]: value}
    try:
        if op == "get":
            found, revision = value
            return {"ok": True, "value": None if found is None else found.decode(), "revision": revision}
        entries = [{"key": key.decode(), "value": data.decode()} for key, data in value]
        return {"ok": True, "entries": entries, "more": value.more, "revision": value.revision}
    except UnicodeDecodeError:
        what = "the value" if op == "get" else "a key or a value"
        return {"ok": False, "error": f"{what} is not text in UTF-8: read it with zraft-cli or a zraft.Client"}


def _listed(names: Iterable[str]) -> str:
    *first, last = (f'"{name}"' for name in names)
    return f"{', '.join(first)} and {last}"
