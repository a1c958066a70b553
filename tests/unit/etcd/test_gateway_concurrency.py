"""Slow requests do not block other requests."""

import asyncio
import json
from concurrent.futures import ThreadPoolExecutor
from threading import Event

import pytest

from tests.unit.etcd.http_client import http_request
from tests.unit.etcd.memory_client import MemoryClient, api_of
from zraft.errors import Unavailable
from zraft.etcd import api, documents, errors
from zraft.etcd.rpc_pb2 import LeaseKeepAliveRequest
from zraft.etcd.store import GatewayStore


@pytest.mark.slow
@pytest.mark.parametrize(
    ("place", "name"), [(documents, "MessageToDict"), (documents, "dump"), (api, "range_response")]
)
def test_building_a_large_response_does_not_block_other_requests(gateway, monkeypatch, place, name):
    make = getattr(place, name)
    others_are_answered = Event()

    def make_slowly(*args, **kwargs):
        if "large" in str(args) or "bGFyZ2Ux" in str(args):
            assert others_are_answered.wait(10)
        return make(*args, **kwargs)

    for key in ("bGFyZ2Ux", "bGFyZ2Uy"):  # large1, large2
        http_request(gateway, "/v3/kv/put", json.dumps({"key": key, "value": "AAAA" * 20_000}).encode())
    monkeypatch.setattr(place, name, make_slowly)
    monkeypatch.setattr(api, "MANY_KEYS", 1)
    with ThreadPoolExecutor() as pool:
        large = pool.submit(http_request, gateway, "/v3/kv/range", b'{"key":"bGFyZ2U=","range_end":"bGFyZ2Y="}')
        _, answer = http_request(gateway, "/v3/kv/range", b'{"key":"YQ=="}')
        others_are_answered.set()
        assert "header" in answer
        assert large.result()[1]["count"] == "2"


class Barrier:
    """Blocks callers until `count` of them are waiting."""

    def __init__(self, count):
        self.count = count
        self.is_complete = asyncio.Event()

    async def wait(self):
        self.count -= 1
        if not self.count:
            self.is_complete.set()
        await asyncio.wait_for(self.is_complete.wait(), 10)


def test_a_stream_renews_leases_concurrently_and_responds_in_order():
    async def run():
        client = MemoryClient()
        for lease in (1, 2, 3):
            await client.grant_lease(9, lease)
        barrier, renew = Barrier(4), client.renew_lease

        async def renew_lease(lease, timeout):
            await barrier.wait()
            return await renew(lease)

        async def requests():
            for lease in (3, 1, 77, 2):
                yield LeaseKeepAliveRequest(ID=lease)

        client.renew_lease = renew_lease
        answers = api_of(client).keep_alive(requests(), False)
        return [(answer.ID, answer.TTL) async for answer in answers]

    assert asyncio.run(run()) == [(3, 9), (1, 9), (77, 0), (2, 9)]


def test_requests_during_initialization_fail_concurrently():
    async def run():
        client = MemoryClient()
        barrier = Barrier(3)

        async def status(timeout):
            await barrier.wait()
            raise Unavailable("no node answers")

        client.status = status
        store = GatewayStore(client)
        return await asyncio.gather(*(store.ask(client.revision) for _ in range(3)), return_exceptions=True)

    assert [str(error) for error in asyncio.run(run())] == [str(errors.timed_out())] * 3
