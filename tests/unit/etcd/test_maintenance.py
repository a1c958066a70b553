"""Status, alarms, log growth and the Auth service."""

import asyncio
from unittest.mock import AsyncMock

import pytest

from tests.unit.etcd.memory_client import MEMBERS, call, with_api
from zraft.errors import Unavailable
from zraft.etcd.errors import Code, EtcdError
from zraft.etcd.rpc_pb2 import NOSPACE
from zraft.protocol.quotas import encode_quota_entry


@with_api
async def test_status_tolerates_nodes_with_stalled_actors(client, api):
    await client.set("a", "")
    await call(api, "kv/range", key=b"a")
    no_consensus = {"role": "stalled", "last_applied": 3}
    no_applier = {"role": "follower", "leader": "n1", "term": 2, "commit_index": 9, "members": MEMBERS}
    leader = {**no_applier, "role": "leader", "last_applied": 8}
    for reports, applied in (([no_consensus, no_applier, leader], 8), ([no_consensus, no_applier], 0)):
        client.status = AsyncMock(return_value=reports)
        status = await call(api, "maintenance/status")
        assert (status.raftTerm, status.raftIndex, status.raftAppliedIndex) == (2, 9, applied)
        assert status.dbSize and status.header.revision


@with_api
async def test_status_has_the_version_and_the_fields_of_etcd_3_6(client, api):
    """With `RejectOldCluster`, etcd's Go client 3.7 refuses an older server."""
    client.report = {"quota_bytes": 10**8}
    status = await call(api, "maintenance/status")
    assert (status.version[:4], status.storageVersion, status.dbSizeQuota) == ("3.6.", "3.6.0", 10**8)
    assert status.HasField("downgradeInfo") and not status.downgradeInfo.enabled


@pytest.mark.parametrize(("used", "alarms"), [(10**8 - 10**6, [NOSPACE]), (10**9, [NOSPACE]), (9 * 10**7, [])])
@with_api
async def test_the_alarm_follows_the_size_of_the_store(client, api, used, alarms):
    client.report = {"store_bytes": used, "quota_bytes": 10**8}
    for request in ({}, {"action": "DEACTIVATE", "alarm": NOSPACE}):
        assert [each.alarm for each in (await call(api, "maintenance/alarm", **request)).alarms] == alarms
    status = await call(api, "maintenance/status")
    assert (status.dbSize, status.dbSizeInUse) == (used, used)
    assert ["alarm:NOSPACE" in each for each in status.errors] == [True] * len(alarms)


@with_api
async def test_a_full_prefix_rejects_puts_but_not_locks_and_raises_no_alarm(client, api):
    client.session.apply(encode_quota_entry(b"a/", 1))
    await call(api, "lease/grant", ID=7, TTL=600)
    for path, request in (
        ("kv/put", {"key": b"a/k"}),
        ("kv/put", {"key": b"a/k", "lease": 7}),
        ("kv/txn", {"success": [{"request_put": {"key": b"b/k"}}, {"request_put": {"key": b"a/k"}}]}),
    ):
        with pytest.raises(EtcdError, match="etcdserver: mvcc: database space exceeded") as raised:
            await call(api, path, **request)
        assert raised.value.code == Code.RESOURCE_EXHAUSTED
    assert client.machine.key_count == 0
    await call(api, "kv/put", key=b"b/k")
    assert (await call(api, "lock/lock", name=b"a/lock", lease=7)).key == b"a/lock/7"
    assert not (await call(api, "maintenance/alarm")).alarms


@with_api
async def test_a_read_only_transaction_skips_the_log(client, api):
    await call(api, "kv/put", key=b"a")
    applied = client.machine.last_applied
    done = await call(api, "kv/txn", compare=[{"key": b"a", "version": 1}], success=[{"request_range": {"key": b"a"}}])
    assert (done.responses[0].response_range.count, client.machine.last_applied) == (1, applied)


@with_api
async def test_a_client_with_a_password_is_told_that_authentication_is_disabled(client, api):
    with pytest.raises(EtcdError, match="etcdserver: authentication is not enabled") as raised:
        await call(api, "auth/authenticate")
    assert raised.value.code == Code.FAILED_PRECONDITION
    assert not (await call(api, "auth/status")).enabled


@with_api
async def test_the_first_request_survives_a_status_timeout(client, api):
    client.status = AsyncMock(side_effect=[[{"error": "timed out"}], await client.status()])
    assert (await call(api, "kv/range", key=b"a")).header.cluster_id


@with_api
async def test_the_cluster_id_is_neither_zero_nor_stale(client, api, monkeypatch):
    monkeypatch.setattr("zraft.etcd.store.IDENTIFY_SECONDS", 0)
    client.report = {"cluster_id": "0" * 16}
    assert "timed out" in await api.health_error(serializable=True)
    client.report = {}
    assert (await call(api, "kv/put", key=b"k")).header.cluster_id == 0xFF
    client.report = {"cluster_id": "0" * 16}  # restored
    with pytest.raises(EtcdError, match="no leader"):
        await call(api, "maintenance/status")
    client.report = {"cluster_id": "00000000000000aa"}
    for path in ("maintenance/status", "maintenance/alarm"):
        assert (await call(api, path)).header.cluster_id == 0xAA


@with_api
async def test_the_header_of_a_login_costs_one_request(client, api):
    client.status, client.range = AsyncMock(wraps=client.status), AsyncMock(wraps=client.range)
    for checks in (0, 1):
        assert (await api.header()).cluster_id == 0xFF
        assert (client.status.call_count, client.range.call_count) == (1, checks)


async def never(*args, **options):
    await asyncio.Event().wait()


@pytest.mark.parametrize("path", ["maintenance/status", "maintenance/alarm", "cluster/member/list"])
@with_api
async def test_even_the_first_request_does_not_wait_for_a_member_that_is_down(client, api, path):
    reports = await client.status()

    async def status(all_members=False, timeout=60):
        return reports if timeout < 0.5 else await never()

    client.status = status
    api._store.adapter.send = AsyncMock(return_value=reports[0])
    assert (await call(api, path)).header.cluster_id == 0xFF


@pytest.mark.parametrize("leader", [never, AsyncMock(side_effect=Unavailable("timed out"))])
@with_api
async def test_status_does_not_wait_for_a_leader(client, api, leader):
    client.report = {"role": "follower", "leader": None}
    api._store.adapter.send = leader
    assert (await call(api, "maintenance/status")).errors == ["etcdserver: no leader"]


@with_api
async def test_an_expired_member_list_is_returned_only_if_the_cluster_is_slow(client, api, monkeypatch):
    async def names():
        return [member.name for member in (await call(api, "cluster/member/list")).members]

    monkeypatch.setattr("zraft.etcd.maintenance.REFRESH_SECONDS", -1)
    monkeypatch.setattr("zraft.etcd.maintenance.REFRESH_WAIT_SECONDS", 60)
    assert await names() == ["n1", "n2", "n3"]
    client.report = {"members": MEMBERS[:1]}
    api._store.refresh_ids = AsyncMock()  # it would give a background refresh the time to finish
    assert await names() == ["n1"]
    monkeypatch.setattr("zraft.etcd.maintenance.REFRESH_WAIT_SECONDS", 0)
    api._store.reports = never
    assert await names() == ["n1"]
    api._members._refresh.cancel()
