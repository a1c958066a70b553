"""The JSON lines gateway responds in order, explains invalid requests and closes connections that exceed a limit."""

import io
import json
from http.client import HTTPResponse
from types import SimpleNamespace

import pytest

from tests.unit.actors.json_gateway_harness import HERE, NEW, THERE, JsonGatewayHarness
from tests.wording import mentions
from zraft.actors import json_gateway as module
from zraft.actors.json_gateway import MAX_RUNNING_READS, RETRY_MS, TIMEOUT_SECONDS, JsonGateway
from zraft.client.core.cluster.discovery import ASK_EVERY_SECONDS
from zraft.protocol.codec import encode_result
from zraft.protocol.kinds import RequestKind
from zraft.protocol.wire.clients import ResponseStatus, pack_responses, unpack_requests


@pytest.fixture
def scene():
    return JsonGatewayHarness()


def test_set_and_get(scene):
    scene.line(1, op="set", key="k", value="v\u00e9")
    scene.serve()
    assert scene.responses() == [{"ok": True, "revision": 1}]
    scene.line(1, op="get", key="k")
    scene.line(1, op="get", key="absent")
    scene.serve()
    assert scene.responses() == [
        {"ok": True, "value": "v\u00e9", "revision": 1},
        {"ok": True, "value": None, "revision": 1},
    ]


def test_pipelined_requests_run_sequentially(scene):
    lines = [{"op": "set", "key": "k", "value": str(number)} for number in range(3)]
    script = [step for line in lines for step in (line, {"op": "get", "key": "k"})]
    scene.bytes_in((1, b"".join(json.dumps(line).encode() + b"\n" for line in script)))
    scene.serve()
    assert [answer.get("value") for answer in scene.responses()] == [None, "0", None, "1", None, "2"]


def test_error_responses_keep_their_position(scene):
    scene.bytes_in((1, b'{"op":"set","key":"k","value":"v"}\nnonsense\n{"op":"get","key":"k"}\n'))
    scene.serve()
    answers = scene.responses()
    assert [answer["ok"] for answer in answers] == [True, False, True]
    assert "not JSON" in answers[1]["error"]


def test_a_line_may_arrive_in_fragments(scene):
    whole = '{"op":"set","key":"k","value":"\u00e9"}\n'.encode()
    for place in range(len(whole)):
        scene.bytes_in((1, whole[place : place + 1]))
    scene.serve()
    assert scene.responses() == [{"ok": True, "revision": 1}]
    assert scene.store == {b"k": "\u00e9".encode()}


def test_empty_lines_and_carriage_returns_are_ignored(scene):
    scene.bytes_in((1, b'\n \r\n{"op":"get","key":"k"}\r\n\n'))
    scene.serve()
    assert scene.responses() == [{"ok": True, "value": None, "revision": 0}]


def test_connections_do_not_wait_for_each_other(scene):
    scene.line(1, op="set", key="a", value="1")
    scene.line(2, op="nonsense")
    assert scene.responses(2)[0]["ok"] is False
    assert scene.responses(1) == []
    scene.serve()
    assert scene.responses(1) == [{"ok": True, "revision": 1}]


BAD_LINES = {
    "no JSON": (b"hello", "not JSON"),
    "no UTF-8": (b'{"op":"get","key":"\xff"}', "not JSON"),
    "no object": (b"[1, 2]", "JSON object"),
    "nested too deep": (b"[" * 100_000, "not JSON"),
    "a huge number": (b'{"op":' + b"9" * 10_000 + b"}", "not JSON"),
    "no op": (b"{}", "unknown op null"),
    "another op": (b'{"op":"put","key":"k"}', 'unknown op "put"'),
    "op half a pair": (b'{"op":"\\ud800"}', "unknown op"),
    "no key": (b'{"op":"get"}', '"key" is required'),
    "key no text": (b'{"op":"get","key":5}', '"key" is required'),
    "key half a pair": (b'{"op":"get","key":"\\ud800"}', "surrogate"),
    "no value": (b'{"op":"set","key":"k"}', '"value" is required'),
    "key too long": (b'{"op":"get","key":"' + b"k" * 5000 + b'"}', "5000 bytes"),
    "a condition": (b'{"op":"set","key":"k","value":"v","expected":"w"}', 'unknown field "expected": this'),
    "a condition on absence": (b'{"op":"set","key":"k","value":"v","expected":null}', 'unknown field "expected"'),
    "two unknown fields": (b'{"op":"get","ttl":5,"\\ud800":1,"key":"k"}', 'unknown field "ttl", "\\ud800"'),
    "cas without a condition": (b'{"op":"cas","key":"k","value":"v"}', '"expected" is required'),
    "a field twice": (b'{"op":"set","key":"k","value":"v","value":"w"}', '"value" is given twice'),
    "no number as id": (b'{"op":"get","key":"k","id":1e999}', "not JSON"),
    "escape characters": (b'{"op":"set","key":"k","value":"\x1b[1m"}', "not JSON"),
}


@pytest.mark.parametrize(("line", "words"), BAD_LINES.values(), ids=BAD_LINES)
def test_an_invalid_request_gets_an_explanation(scene, line, words):
    scene.bytes_in((1, line + b"\n"))
    [answer] = scene.responses()
    assert answer["ok"] is False
    assert words in answer["error"]
    assert scene.cluster.sent == []
    assert scene.actor.status() == {"json_connections": 1, "json_dropped_in": 1}
    scene.line(1, op="get", key="k")
    scene.serve()
    assert scene.responses()[0]["ok"] is True


SET = b'{"op":"set","key":"k","value":"v"}\n'
HEADERS = b"Host: 127.0.0.1:7301\r\nOrigin: http://example.org\r\nContent-Type: text/plain\r\n\r\n"
FROM_BROWSERS = {
    "a form": b"POST / HTTP/1.1\r\n" + HEADERS + SET,
    "a form with a name before the line": b"POST / HTTP/1.1\r\n" + HEADERS + b"x=\r\n" + SET,
    "a request after a preflight": b"OPTIONS / HTTP/1.1\r\n" + HEADERS + SET,
    "any other method": b"!#$%&'*+-.^_`|~ /?{ HTTP/1.1\r\n" + HEADERS + SET,
    "a line in the address": b'GET /?{"op":"set","key":"k","value":"v"} HTTP/1.1\r\n' + HEADERS + SET,
    "TLS with a session ticket": b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03" + b"r" * 32 + b"\n" + SET,
    "STUN with a user's name": b"\x00\x03\x00\x30\x21\x12\xa4\x42" + b"r" * 12 + b"\x00\x06\x00\x24\n" + SET,
}


@pytest.mark.parametrize("sent", FROM_BROWSERS.values(), ids=FROM_BROWSERS)
@pytest.mark.parametrize("size", [1, 7, 10_000])
def test_cross_protocol_requests_from_browsers_cannot_write(scene, sent, size):
    for begin in range(0, len(sent), size):
        if 1 in scene.tcp.finished:
            break  # the connection is closed
        scene.bytes_in((1, sent[begin : begin + size]))
    scene.serve()
    assert scene.store == {} and scene.cluster.sent == []
    [(_, response)] = scene.tcp.sent
    assert response.startswith(b"HTTP/1.1 400 ") is (HEADERS in sent)
    assert "only JSON lines" in json.loads(response.splitlines()[-1])["error"] and scene.tcp.finished == [1]


@pytest.mark.parametrize("method", ["GET", "POST", "HEAD"])
def test_an_http_request_gets_a_valid_http_error_with_a_hint(scene, method):
    scene.bytes_in((1, f"{method} / HTTP/1.1\r\n".encode() + HEADERS + SET))
    scene.serve()
    [(_, sent)] = scene.tcp.sent
    response = HTTPResponse(SimpleNamespace(makefile=lambda _mode: io.BytesIO(sent)), method=method)
    response.begin()
    assert (response.status, response.will_close) == (400, True)
    body = response.read()
    assert sent.endswith(b"\r\n\r\n" + body)
    assert method == "HEAD" or mentions(json.loads(body)["error"], "JSON lines ... nc ... --etcd")


@pytest.mark.parametrize("line", [b"hello", b"[1, 2", b"\xff", b'{"key": "HTTP/1.1"', b"null"])
def test_an_invalid_first_line_keeps_the_connection_open(scene, line):
    scene.bytes_in((1, line + b"\n" + SET))
    scene.serve()
    assert [answer["ok"] for answer in scene.responses()] == [False, True]


def test_only_the_first_line_is_checked_for_other_protocols(scene):
    """A valid first line proves that the client is not a browser."""
    scene.bytes_in((1, SET + b"GET / HTTP/1.1\n\x00\n" + SET))
    scene.serve()
    assert [answer["ok"] for answer in scene.responses()] == [True, False, False, True]


@pytest.mark.parametrize("name", [7, 1.5, "a\u00e9", "\ud800", None, True, {"a": ["b"]}, ""])
def test_the_request_id_is_echoed_in_the_response(scene, name):
    scene.line(1, op="set", key="k", value="v", id=name)
    scene.line(1, op="get", key="k", id=name)
    scene.line(1, op="no such op", id=name)
    scene.line(1, op="get", key="k", ttl=5, id=name)
    scene.line(1, op="get", key="k")
    scene.serve()
    *answers, last = scene.responses()
    assert [answer["id"] for answer in answers] == [name] * 4 and "id" not in last
    assert [answer["ok"] for answer in answers] == [True, True, False, False]


def test_a_get_ignores_the_value_field(scene):
    scene.line(1, op="get", key="k", value="")
    scene.serve()
    assert scene.responses() == [{"ok": True, "value": None, "revision": 0}]


def test_an_oversized_line_closes_the_connection(scene, monkeypatch):
    monkeypatch.setattr(module, "MAX_LINE_BYTES", 100)
    scene.bytes_in((1, b"x" * 60))
    assert scene.responses() == []
    scene.bytes_in((1, b"x" * 60), (1, b"more\n"))
    [answer] = scene.responses()
    assert "more than 100 bytes" in answer["error"]
    assert scene.tcp.finished == [1]
    assert scene.actor.status()["json_connections"] == 0


@pytest.mark.parametrize(("limit", "value"), [("MAX_WAITING_LINES", 5), ("MAX_WAITING_BYTES", 200)])
def test_too_many_queued_requests_close_the_connection(scene, monkeypatch, limit, value):
    monkeypatch.setattr(module, limit, value)
    scene.bytes_in((1, b'{"op":"set","key":"k","value":"v"}\n' * 20))
    assert "are queued" in scene.responses()[-1]["error"]
    assert scene.tcp.finished == [1]
    scene.serve()
    assert scene.responses() == [], "no response follows the final error"
    scene.line(2, op="get", key="absent")
    scene.serve()
    assert scene.responses(2)[0]["ok"]


def test_a_half_closed_connection_still_gets_its_responses(scene):
    scene.bytes_in((1, b'{"op":"set","key":"k","value":"v"}\n{"op":"get","key":"k"}'), (1, b""))
    assert scene.tcp.finished == []
    scene.serve()
    assert [answer["ok"] for answer in scene.responses()] == [True, True]
    assert scene.tcp.finished == [1]
    assert scene.actor.status()["json_connections"] == 0


def test_a_lost_connection_does_not_affect_others(scene):
    scene.line(1, op="set", key="k", value="v")
    scene.line(2, op="get", key="k")
    scene.tcp.gone.add(1)
    scene.bytes_in((1, b""))
    assert scene.actor.status()["json_connections"] == 1
    scene.serve()
    assert scene.responses(2)[0]["ok"] is True


def test_responses_to_a_slow_reader_are_buffered(scene):
    scene.tcp.accepts = False
    scene.bytes_in((1, b"bad\nbad\n"))
    assert scene.actor.wakeup_ms is not None
    assert scene.actor.wakeup_ms <= scene.clock.now_ms + RETRY_MS
    scene.tcp.accepts = True
    scene.pass_time(RETRY_MS / 1000)
    assert len(scene.responses()) == 2


def test_requests_pause_while_the_client_reads_no_responses(scene, monkeypatch):
    monkeypatch.setattr(module, "SEND_BYTES", 2_000)
    scene.store[b"k"] = b"v" * 1_000
    scene.tcp.accepts = False
    scene.bytes_in((1, b'{"op":"get","key":"k"}\n' * 8))
    scene.serve()
    assert len(scene.actor.connections[1].lines) == 6
    scene.tcp.accepts = True
    scene.pass_time(RETRY_MS / 1000)
    scene.serve()
    assert [answer["ok"] for answer in scene.responses()] == [True] * 8


def test_a_timeout_has_an_unknown_outcome_only_for_writes(scene):
    scene.line(1, op="set", key="k", value="v")
    scene.serve()
    scene.line(1, op="set", key="k", value="v")
    scene.line(2, op="get", key="k")
    scene.pass_time(TIMEOUT_SECONDS + 0.5)
    [_, late] = scene.responses(1)
    assert (late["ok"], late["outcome"]) == (False, "unknown")
    [failed] = scene.responses(2)
    assert failed["ok"] is False
    assert "outcome" not in failed


def test_only_the_connection_of_a_write_that_timed_out_waits_until_its_number_is_acknowledged(scene):
    scene.line(1, op="set", key="k", value="v")
    scene.serve()
    assert not scene.actor.core._outbox.session.is_ordered
    scene.line(1, op="set", key="older", value="v")
    scene.line(2, op="set", key="k", value="timed out")
    scene.actor.core.set_deadline(scene.actor.connections[2].last_write, scene.actor.now() + 0.01)
    scene.bytes_in((2, b'{"op": "set", "key": "k", "value": "next"}'), (2, b""))
    scene.pass_time(0.05)
    scene.line(3, op="set", key="other", value="v")
    assert [b"next" in frame for _, frame in scene.cluster.sent] == [False] * 3
    scene.serve()
    assert ([each["ok"] for each in scene.responses(2)], scene.store[b"k"]) == ([False, True], b"next")


def test_a_failed_send_to_the_cluster_is_retried(scene):
    scene.cluster.accepts = False
    scene.line(1, op="set", key="k", value="v")
    scene.pass_time(0.2)
    scene.cluster.accepts = True
    scene.pass_time(0.2)
    scene.serve()
    assert scene.responses() == [{"ok": True, "revision": 1}]


def test_a_binary_value_returns_an_error(scene):
    scene.store[b"k"] = b"\xff"
    scene.line(1, op="get", key="k")
    scene.serve()
    [answer] = scene.responses()
    assert answer["ok"] is False
    assert "not valid UTF-8" in answer["error"]


def test_a_new_incarnation_closes_existing_connections(scene):
    assert scene.tcp.drops == 1


def test_an_idle_gateway_wakes_only_for_discovery(scene):
    assert scene.actor.wakeup_ms is None
    scene.line(1, op="get", key="k")
    scene.serve()
    scene.pass_time(TIMEOUT_SECONDS + 1)
    assert scene.actor.wakeup_ms == scene.clock.now_ms + (ASK_EVERY_SECONDS - TIMEOUT_SECONDS - 1) * 1000 + 1
    scene.pass_time(ASK_EVERY_SECONDS)
    kinds = [kind for _, frame in scene.cluster.sent for _, kind, _ in unpack_requests(frame)]
    assert RequestKind.ENDPOINTS in kinds
    assert set(kinds) <= {RequestKind.CLUSTER, RequestKind.ENDPOINTS, RequestKind.TERM, RequestKind.PING}


def test_late_responses_to_a_previous_incarnation_are_discarded():
    """Both incarnations number their requests from 1, but each has links of its own."""
    scene = JsonGatewayHarness()
    scene.line(1, op="get", key="b")
    assert scene.cluster.sent
    scene.cluster.inbox.append((HERE, pack_responses(1, [(1, ResponseStatus.OK, encode_result(0, None, 5))])))
    successor = JsonGateway(scene.context, [HERE, THERE])
    successor.on_start()
    assert scene.cluster.drain(10) == []


def test_the_gateway_discovers_new_members_and_drops_removed_ones(scene):
    """A node that has just joined knows only its own endpoint."""
    scene.members = [HERE, NEW]
    scene.line(1, op="set", key="k", value="v")
    scene.serve()
    assert scene.responses() == [{"ok": True, "revision": 1}]
    assert scene.actor.core.endpoints == [HERE, THERE, NEW]
    assert set(scene.cluster.dropped) == {THERE}


def test_the_largest_sender_is_closed_when_all_buffers_together_are_full(scene, monkeypatch):
    monkeypatch.setattr(module, "MAX_BUFFERED_BYTES", 100)
    scene.bytes_in((1, b"x" * 30), (2, b"x" * 60), (3, b"x" * 30))
    assert scene.tcp.finished == [2]
    assert scene.responses(2)[0]["error"].startswith("busy: ")
    scene.line(4, op="get", key="absent")
    scene.serve()
    assert scene.responses(4)[0]["ok"]


def test_a_full_port_is_retried_despite_steady_traffic(scene):
    scene.tcp.is_paused = True
    for _ in range(RETRY_MS):
        scene.bytes_in((1, b" "))
        scene.pass_time(0.002)
    assert not scene.tcp.is_paused


def test_only_a_few_reads_run_at_once_and_writes_do_not_wait_for_them():
    scene, count = JsonGatewayHarness(), 3 * MAX_RUNNING_READS
    scene.line(1, op="set", key="k", value="v")
    scene.serve()
    scene.responses()
    for number in range(count):
        scene.line(number, op="get", key="k")
    scene.line(count, op="set", key="other", value="v")
    kinds = [kind for _, frame in scene.cluster.sent for _, kind, _ in unpack_requests(frame)]
    assert kinds.count(RequestKind.READ) == MAX_RUNNING_READS and RequestKind.WRITE in kinds
    scene.serve()
    assert [scene.responses(number)[0]["value"] for number in range(count)] == ["v"] * count


def test_the_timeout_of_a_read_includes_its_wait():
    scene, count = JsonGatewayHarness(), 3 * MAX_RUNNING_READS
    for number in range(count):
        scene.line(number, op="get", key="k")
    scene.pass_time(TIMEOUT_SECONDS + 0.5)
    assert [scene.responses(number)[0]["ok"] for number in range(count)] == [False] * count


def test_a_dropped_connection_gets_no_response_after_its_error(scene, monkeypatch):
    monkeypatch.setattr(module, "MAX_LINE_BYTES", 100)
    scene.line(1, op="set", key="k", value="v")
    scene.tcp.accepts = False  # keeps the connection open until the write has completed
    scene.bytes_in((1, b"x" * 101))
    scene.serve()
    scene.tcp.accepts = True
    scene.pass_time(1)
    [response] = scene.responses()
    assert (response["ok"], response["outcome"], scene.revision) == (False, "unknown", 1)
