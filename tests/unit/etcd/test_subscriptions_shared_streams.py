"""What ends a stream of watches or lease renewals, and what does not."""

import asyncio
from unittest.mock import AsyncMock

import pytest

from tests.unit.etcd.memory_client import call, with_api
from tests.unit.etcd.watch_client import Stream, watching
from zraft.client.aio import AsyncWatch
from zraft.errors import Closed, InvalidRequest, OutcomeUnknown, PermissionDenied, Unavailable
from zraft.etcd import errors
from zraft.etcd.errors import EtcdError
from zraft.etcd.subscriptions import Feed

RENEWALS = "lease/keepalive"


@pytest.fixture(autouse=True)
def quick_retries(monkeypatch):
    monkeypatch.setattr("zraft.etcd.store.RETRY_SECONDS", 0)
    monkeypatch.setattr("zraft.etcd.renewals.RETRY_SECONDS", 0)


def fail(monkeypatch, owner, name, *failures):
    """Make the next calls of a method raise `failures`."""
    method, left = getattr(owner, name), list(failures)

    async def failing(*args, **kwargs):
        if left:
            raise left.pop(0)
        return await method(*args, **kwargs)

    monkeypatch.setattr(owner, name, failing)


@with_api
async def test_a_new_watch_waits_for_a_quorum_and_keeps_its_place(client, api, monkeypatch):
    stream = await watching(api)
    fail(monkeypatch, client, "range", *[Unavailable("timeout")] * 3)
    fail(monkeypatch, client, "revision", Unavailable("timeout"))
    stream.send(progress_request={})
    stream.send(create_request={"key": b"b", "watch_id": 7})
    stream.send(cancel_request={"watch_id": 7})
    stream.send(create_request={"key": b"c"})
    responses = [await stream.next() for _ in range(3)]
    assert [(each.watch_id, each.created) for each in responses] == [(7, True), (7, False), (1, True)]
    assert await stream.revisions_until(revision := await client.set("a", "")) == [revision]


@with_api
async def test_a_watch_continues_after_its_poll_has_failed(client, api, monkeypatch):
    fail(monkeypatch, AsyncWatch, "next_batch", Unavailable("the endpoints disagree"))
    stream = await watching(api)
    assert await stream.revisions_until(revision := await client.set("a", "")) == [revision]


@pytest.mark.parametrize("key", [b"b", bytes(10_000)], ids=["by the node", "for its key"])
@with_api
async def test_a_rejected_watch_is_canceled_alone(client, api, monkeypatch, key):
    stream = await watching(api)
    await stream.revisions_until(await client.set("a", ""))
    if key == b"b":
        fail(monkeypatch, Feed, "_open", InvalidRequest("rejected"))
    stream.send(create_request={"key": key})
    created, canceled = await stream.next(), await stream.next()
    assert (canceled.watch_id, canceled.canceled) == (created.watch_id, True) and canceled.cancel_reason
    assert await stream.revisions_until(revision := await client.set("a", "")) == [revision]


@with_api
async def test_a_lock_waiter_fails_if_its_watch_is_rejected(client, api, monkeypatch):
    await call(api, "lock/lock", name=b"lock")
    fail(monkeypatch, Feed, "_open", InvalidRequest("a reason"))
    with pytest.raises(EtcdError, match="a reason"):
        await call(api, "lock/lock", name=b"lock")


@with_api
async def test_renewals_wait_for_a_quorum_and_respond_in_order(client, api, monkeypatch):
    stream = Stream(api, path=RENEWALS)
    fail(monkeypatch, client, "renew_lease", Unavailable("timeout"), OutcomeUnknown("timeout"))
    for lease in (1, 2, 3):
        await client.grant_lease(9, lease)
        stream.send(ID=lease)
    responses = [await stream.next() for _ in range(3)]
    assert [(each.ID, each.TTL) for each in responses] == [(1, 9), (2, 9), (3, 9)]


@pytest.mark.parametrize("leases", [[1], [1, 2]])
@with_api
async def test_a_renewal_fails_only_when_it_is_overdue_and_no_node_knows_a_leader(client, api, monkeypatch, leases):
    stream = Stream(api, path=RENEWALS)

    async def renew(lease, failures):
        fail(monkeypatch, client, "renew_lease", *[OutcomeUnknown("timeout")] * failures)
        stream.send(ID=lease)
        return (await stream.next()).TTL

    client.report = {"role": "follower", "leader": None}
    for lease in leases:
        await client.grant_lease(9, lease)
        assert await renew(lease, 3) == 9
    monkeypatch.setattr("zraft.etcd.renewals.RENEW_SECONDS", 0)
    client.report = {"role": "follower", "leader": "n2"}
    assert await renew(1, 3) == 9
    client.report = {"role": "follower", "leader": None}
    with pytest.raises(EtcdError, match="request timed out"):
        await renew(1, 1)


@with_api
async def test_renewals_leave_a_gateway_without_a_leader_sooner_than_watches(client, api, monkeypatch):
    monkeypatch.setattr("zraft.etcd.renewals.GRACE_SECONDS", 0.01)
    monkeypatch.setattr("zraft.etcd.store.STREAM_GRACE_SECONDS", 600)
    monkeypatch.setattr("zraft.etcd.store.CHECK_LEADER_SECONDS", 0.01)
    watch, renewals = await watching(api, needs_leader=True), Stream(api, needs_leader=True, path=RENEWALS)
    renewals.send(ID=1)
    await renewals.next()
    event = asyncio.create_task(watch.next())
    with monkeypatch.context() as outage:
        outage.setattr(api._store.leader, "_can_read", AsyncMock(return_value=False))
        client.report = {"role": "follower", "leader": None}
        with pytest.raises(EtcdError, match="no leader"):
            await renewals.next()
        await asyncio.sleep(0.05)
    revision = await client.set("a", "")
    assert (await event).header.revision == revision


@with_api
async def test_a_forbidden_lease_is_reported_as_lost_on_a_shared_stream(client, api, monkeypatch):
    await client.grant_lease(9, 1)
    shared, single = Stream(api, path=RENEWALS), Stream(api, path=RENEWALS)
    shared.send(ID=1)
    assert (await shared.next()).TTL == 9
    fail(monkeypatch, client, "renew_lease", *[PermissionDenied("not yours")] * 2)
    single.send(ID=2)
    with pytest.raises(EtcdError, match="permission denied"):
        await single.next()
    for lease, ttl in ((2, 0), (1, 9)):
        shared.send(ID=lease)
        assert ttl == (await shared.next()).TTL


@pytest.mark.parametrize(
    ("path", "requests"), [("watch", [{"create_request": {"key": b"a"}}]), (RENEWALS, [{"ID": 1}, {"ID": 2}])]
)
@pytest.mark.parametrize(
    ("error", "text"),
    [(Unavailable("timeout"), "no leader"), (Closed("closed"), "timed out"), (PermissionDenied("revoked"), "denied")],
)
@with_api
async def test_what_affects_all_requests_ends_the_stream(client, api, monkeypatch, path, requests, error, text):
    async def leader_lost(grace_seconds=None):
        while failing.call_count < 10:
            await asyncio.sleep(0)
        raise errors.no_leader()

    await api.health_error()
    failing = AsyncMock(side_effect=error)
    monkeypatch.setattr(client, "_execute", failing)
    monkeypatch.setattr(api._store.leader, "require", AsyncMock())
    monkeypatch.setattr(api._store.leader, "monitor", leader_lost)
    stream = Stream(api, needs_leader=True, path=path)
    for request in requests:
        stream.send(**request)
    with pytest.raises(EtcdError, match=text):
        for _ in requests:
            await stream.next()
