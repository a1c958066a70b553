"""The console excludes its own reads from the throughput."""

from unittest.mock import AsyncMock

from zraft.client.adapters import AsyncAdapter
from zraft.client.operations import At
from zraft.client.requests import get_value
from zraft.protocol.kinds import RequestKind
from zraft.web.api import ConsoleClient


async def test_every_read_is_claimed_once_however_it_was_sent(monkeypatch):
    client, endpoint = ConsoleClient(["tcp://127.0.0.1:7101"], 1.0), "tcp://127.0.0.1:7101"
    runner = AsyncMock(**{"ask.return_value": {}, "loop.time": lambda: 0.0, "_core.handshake_seconds": 0.0})
    monkeypatch.setattr(client, "_running", lambda loop: runner)
    await AsyncAdapter(client).send(At(endpoint, get_value("k")._replace(kind=RequestKind.READ_HERE)))
    await AsyncAdapter(client).send([get_value("a"), get_value("b")])
    await client.node_status(endpoint)
    assert [client.claim_own_reads(10), client.claim_own_reads(10)] == [3, 0]
