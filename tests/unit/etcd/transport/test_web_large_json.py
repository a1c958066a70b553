"""Large JSON requests are refused before they are converted, or converted without blocking the event loop."""

import asyncio
import json

import pytest

from tests.unit.etcd.http_client import http_request
from tests.unit.etcd.password_rig import with_rig
from zraft.etcd import documents
from zraft.etcd.api import HTTP_PATHS
from zraft.etcd.errors import EtcdError
from zraft.etcd.rpc_pb2 import LeaseKeepAliveResponse, TxnRequest
from zraft.etcd.transactions import check
from zraft.etcd.transport import web

PUT = {"request_put": {"key": "YQ=="}}
GET = {"request_range": {"key": "YQ==", "range_end": "Yg==", "limit": 1}}
TOO_MANY = "etcdserver: too many operations in txn request"


@pytest.fixture
def conversions(monkeypatch):
    """For each converted document, whether that happened in the thread of an event loop."""
    seen, convert = [], documents.ParseDict

    def recording(*arguments, **options):
        seen.append(asyncio._get_running_loop() is not None)
        return convert(*arguments, **options)

    monkeypatch.setattr(documents, "ParseDict", recording)
    return seen


@pytest.mark.parametrize(
    "fields",
    [{"success": [PUT] * 129}, {"compare": [{}] * 129}, {"failure": [{"requestTxn": {"success": [PUT] * 129}}]}],
)
def test_too_many_operations_are_refused_before_conversion(gateway, conversions, fields):
    response, answer = http_request(gateway, "/v3/kv/txn", json.dumps(fields))
    assert (response.status, answer["message"], conversions) == (400, TOO_MANY, [])


@pytest.mark.parametrize(
    ("path", "part", "status", "message"),
    [
        ("kv/txn", "[", 400, TOO_MANY),
        ("kv/put", "1,", 429, "more than 131072 JSON values"),
        ("watch", "{}", 429, "more than 131072 JSON values"),
    ],
)
def test_too_many_values_are_refused_before_parsing(gateway, monkeypatch, path, part, status, message):
    monkeypatch.setattr(documents, "_DECODER", None)
    response, answer = http_request(gateway, f"/v3/{path}", part * (documents.MAX_VALUES + 1))
    assert response.status == status
    assert message in answer["message"]


def test_the_total_of_nested_operations_is_checked_before_they_are_translated():
    nested = [{"request_txn": {"success": [{"request_range": {"key": b"a"}}] * 31}}] * 32
    assert check(TxnRequest(success=nested)) == 1024
    with pytest.raises(EtcdError, match=TOO_MANY):
        check(TxnRequest(success=nested, compare=[{"key": b"a"}]))


def test_only_a_request_with_many_values_is_converted_in_a_thread(gateway, conversions):
    for count in (1, 128):
        _, answer = http_request(gateway, "/v3/kv/txn", json.dumps({"success": [GET] * count}))
        assert len(answer["responses"]) == count
    assert conversions == [True, False]


def test_an_invalid_document_at_the_end_of_a_long_stream_rejects_all_of_it(gateway):
    response, answer = http_request(gateway, "/v3/lease/keepalive", "{}" * 600 + "{")
    assert (response.status, answer["message"][:12]) == (400, "invalid JSON")


@pytest.mark.slow
@pytest.mark.parametrize("protocol", ["post", "websocket"])
@with_rig
async def test_a_long_stream_lets_other_calls_run(rig, conversions, protocol):
    async def echo(requests, needs_leader):
        nonlocal steps
        backlog = []
        while len(backlog) < count:
            backlog.append(await anext(requests))
            steps += 1
        for request in backlog:
            steps += 1
            yield LeaseKeepAliveResponse(ID=request.ID)

    async def observe():
        while steps < 2 * count:
            before = steps
            await asyncio.sleep(0)
            strides.append(steps - before)

    count, steps, strides = 600, 0, []
    await rig.start(anonymous="plain")
    await rig.served_as()
    conversions.clear()
    methods, path = rig.gateway._identities._active["plain"].api.methods, HTTP_PATHS["lease/keepalive"]
    methods[path] = methods[path]._replace(handler=echo)
    observer = asyncio.create_task(observe())
    url, body = f"{rig.url}/v3/lease/keepalive", "".join(f'{{"ID":{number + 1}}}' for number in range(count))
    if protocol == "post":
        async with rig.http.post(url, data=body) as response:
            lines = (await response.text()).splitlines()
    else:
        async with rig.http.ws_connect(url) as socket:
            await socket.send_str(body)
            lines = [await socket.receive_str() for _ in range(count)]
    await observer
    assert [int(json.loads(line)["result"]["ID"]) for line in lines] == list(range(1, count + 1))
    assert conversions == [False] * count
    assert max(strides) <= 2 * web.MESSAGES_PER_ITERATION
