"""The gateway does not mistake the failure of the node behind a load balancer for an outage."""

from unittest.mock import AsyncMock

import pytest

from tests.unit.etcd.memory_client import MEMBERS, call, with_api
from zraft.errors import Unavailable
from zraft.etcd.errors import EtcdError
from zraft.etcd.gateway import Gateway

BALANCER = "tcp://10.0.0.9:7100"


async def lose_node(client, api, endpoint, recovery_seconds):
    """Make reads fail, unless their timeout is long enough to reach another node."""

    async def revision(timeout):
        if timeout < recovery_seconds:
            raise Unavailable("timed out")

    client.report = {"endpoint": endpoint}
    await call(api, "kv/put", key=b"k")
    client.revision, client.status = revision, AsyncMock(return_value=[{"endpoint": endpoint, "error": "timed out"}])


@with_api
async def test_the_gateway_waits_for_a_load_balancer_to_choose_another_node(client, api):
    await lose_node(client, api, BALANCER, recovery_seconds=6)
    assert (await call(api, "kv/range", needs_leader=True, key=b"k")).count == 1


@pytest.mark.parametrize(("endpoint", "recovery_seconds"), [(MEMBERS[0]["client"], 6), (BALANCER, 60)])
@with_api
async def test_an_outage_is_reported(client, api, endpoint, recovery_seconds):
    await lose_node(client, api, endpoint, recovery_seconds)
    with pytest.raises(EtcdError, match="no leader"):
        await call(api, "kv/range", needs_leader=True, key=b"k")


@with_api
async def test_a_gateway_that_stops_during_an_outage_stops_looking_for_a_leader(client, api):
    """The client stays open, so only the gateway can end that task before the check for leaks."""
    async with Gateway(client, "127.0.0.1", 0) as gateway:
        await lose_node(client, gateway._api, MEMBERS[0]["client"], recovery_seconds=60)
        with pytest.raises(EtcdError, match="no leader"):
            await call(gateway._api, "kv/range", needs_leader=True, key=b"k")
