"""If a connection ends between a poll and the read, ZeroMQ can discard the frame that the poll has announced."""

import asyncio

import pytest

import zraft
from tests.unit.client.fake_node import FakeNode
from tests.unit.eventually import eventually
from zraft.client.core.core import ClientCore
from zraft.net.dealer import Dealer

pytestmark = pytest.mark.slow


@pytest.fixture
def restarted(node, monkeypatch):
    """Restart the node just before a client reads its first response. The list then has the new node."""
    nodes, receive = [], Dealer.receive

    def restart_and_receive(dealer):
        if not nodes:
            node.stop()
            eventually(lambda: not dealer.is_writable())  # unaided, only every hundredth read notices the end
            nodes.append(FakeNode(node.store, node.port))
        return receive(dealer)

    monkeypatch.setattr(Dealer, "receive", restart_and_receive)
    yield nodes
    for each in nodes:
        each.stop()


def test_a_client_keeps_working(node, restarted):
    with zraft.Client([node.endpoint]) as client:
        client.set("k", "v")
        assert client.get("k") == b"v" and restarted


async def test_an_async_client_keeps_working(node, restarted):
    async with zraft.AsyncClient([node.endpoint]) as client:
        await client.set("k", "v")
        assert await client.get("k") == b"v" and restarted


async def test_an_async_client_tells_its_core_of_a_closed_connection(node, monkeypatch):
    """The discarded frame may have been the redirect of a watch."""
    closed = []
    async with zraft.AsyncClient([node.endpoint]) as client:
        await client.set("k", "v")
        monkeypatch.setattr(ClientCore, "on_unwritable", lambda core, endpoint: bool(closed.append(endpoint)))
        node.stop()
        await asyncio.to_thread(eventually, lambda: node.endpoint in closed)
    assert set(closed) == {node.endpoint}
