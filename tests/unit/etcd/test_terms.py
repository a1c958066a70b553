"""The term in response headers, by which clients such as Patroni recognize a stale response."""

import asyncio
from collections import Counter

import pytest

from tests.unit.etcd.memory_client import TERM, MemoryClient, call, intercept, time_out, with_api
from tests.unit.etcd.watch_client import Stream, watching
from zraft.client.adapters import AsyncAdapter
from zraft.client.operations import Survey
from zraft.errors import Closed, PermissionDenied, Unavailable
from zraft.etcd.gateway import Gateway
from zraft.etcd.store import GatewayStore
from zraft.etcd.terms import ASK_TERM, MAX_ATTEMPTS
from zraft.protocol.kinds import RequestKind
from zraft.protocol.rejections import Reason, with_reason

READ = {"key": b"a", "serializable": True}
SERIALIZABLE = [("kv/range", READ), ("kv/txn", {"success": [{"request_range": READ}]})]
WITHOUT_QUORUM = [
    *SERIALIZABLE,
    ("cluster/member/list", {}),
    ("maintenance/status", {}),
    ("maintenance/alarm", {}),
]
WITH_QUORUM = [
    ("kv/put", {"key": b"a"}),
    ("kv/range", {"key": b"a"}),
    ("kv/deleterange", {"key": b"a"}),
    ("lease/grant", {"TTL": 60}),
    ("lease/timetolive", {"ID": 404}),
    ("lock/lock", {"name": b"l"}),
]


@pytest.fixture
def polling(no_term_polls, monkeypatch):
    monkeypatch.setattr("zraft.etcd.terms.POLL_SECONDS", 0)


@pytest.fixture(autouse=True)
def notice_outages_at_once(monkeypatch):
    monkeypatch.setattr("zraft.etcd.store.CHECK_LEADER_SECONDS", 0)


def counted(client):
    """Count the client's requests by kind from now on."""
    counts, execute = Counter(), client._execute

    def count(step, *_):
        counts[getattr(step, "kind", None)] += 1
        return execute(step)

    client._execute = count
    return counts


async def polls(client):
    """Wait until a poll has both started and ended, or has been repeated."""
    counts = counted(client)
    while counts[RequestKind.TERM] < 3:
        await asyncio.sleep(0)


async def term_of(api, path="kv/range", fields=READ):
    return (await call(api, path, **fields)).header.raft_term


async def elect(client, api, term):
    client.report = {**client.report, "term": term}
    assert await term_of(api, "maintenance/status", {}) == term


async def move_to_follower(client, term):
    """Serve node-local requests from another node, which has only the first write."""
    follower = MemoryClient()
    follower.responders, follower.frontend_id, follower.report = client.responders, 2, {"term": term}
    await follower.txn([])  # as a gateway does first
    await follower.set("a", "old")
    for kind in (RequestKind.READ_HERE, RequestKind.TERM):
        intercept(client, kind, follower._execute)


def lose_quorum(client):
    intercept(client, RequestKind.READ, time_out)
    client.report = {**client.report, "role": "follower"}


@pytest.mark.parametrize(("path", "fields"), WITH_QUORUM + WITHOUT_QUORUM)
@with_api
async def test_the_first_response_has_the_term(client, api, path, fields):
    await client.set("a", "")
    assert await term_of(api, path, fields) == TERM


@pytest.mark.usefixtures("polling")
@with_api
async def test_streams_report_a_new_term_without_any_other_request(client, api):
    await client.grant_lease(60, 7)
    watch, renewals = await watching(api), Stream(api, path="lease/keepalive")
    for term in (TERM, TERM + 1):
        client.report = {"term": term}
        await polls(client)
        await client.set("a", "")
        renewals.send(ID=7)
        assert [(await each.next()).header.raft_term for each in (watch, renewals)] == [term, term]


@pytest.mark.usefixtures("polling")
@pytest.mark.parametrize("has_quorum", [True, False])
@with_api
async def test_the_term_of_a_cut_off_candidate_is_never_reported(client, api, has_quorum):
    await call(api, "kv/put", key=b"a", value=b"old")
    await move_to_follower(client, TERM + 5)  # with a quorum, another node serves the linearizable read
    if not has_quorum:
        lose_quorum(client)
        client.report["term"] = TERM + 5
    await polls(client)
    assert {await term_of(api, *request) for request in WITHOUT_QUORUM} == {TERM}


@pytest.mark.usefixtures("polling")
@with_api
async def test_a_late_response_does_not_lower_the_term(client, api):
    await call(api, "kv/put", key=b"a")
    client.report = {"term": TERM - 1}
    await polls(client)
    assert await term_of(api, "kv/put", {"key": b"a"}) == TERM


@pytest.mark.parametrize(("path", "fields"), SERIALIZABLE)
@with_api
async def test_a_stale_read_has_no_newer_term_than_its_node(client, api, path, fields):
    await call(api, "kv/put", key=b"a", value=b"old")
    await elect(client, api, TERM + 1)
    await move_to_follower(client, TERM)  # it has the latest revision that the gateway knows
    assert await term_of(api, path, fields) == TERM + 1, "the leader repeats the read"
    lose_quorum(client)
    assert await term_of(api, path, fields) == TERM


@with_api
async def test_a_follower_that_lacks_writes_of_the_previous_term_cannot_claim_the_new_one(client, api):
    await call(api, "kv/put", key=b"a", value=b"old")
    await client.set("a", "new")  # through another gateway
    client.report = {"term": TERM + 1}
    await api._store._terms.check(api._store.adapter)
    await move_to_follower(client, TERM + 1)
    found = await call(api, "kv/range", **READ)
    assert (found.kvs[0].value, found.header.raft_term) == (b"new", TERM + 1)
    lose_quorum(client)
    found = await call(api, "kv/range", **READ)
    assert (found.kvs[0].value, found.header.raft_term) == (b"old", 1)


@with_api
async def test_a_node_of_unknown_term_gets_the_lowest_one(client, api):
    await call(api, "kv/put", key=b"a", value=b"old")
    await move_to_follower(client, TERM)
    intercept(client, RequestKind.TERM, time_out)
    lose_quorum(client)
    assert await term_of(api) == 1


@with_api
async def test_requests_cost_one_round_trip_once_the_node_is_known(client, api):
    await call(api, "kv/put", key=b"a", value=b"old")
    await move_to_follower(client, TERM)
    counts = counted(client)
    assert {await term_of(api) for _ in range(5)} == {TERM}
    assert counts == {RequestKind.READ_HERE: 5, RequestKind.TERM: 1}
    counts.clear()
    await call(api, "kv/put", key=b"a")
    assert counts.total() == 1


@with_api
async def test_a_gateway_that_starts_without_a_quorum_waits_for_the_term_only_once(client, api, monkeypatch):
    monkeypatch.setattr("zraft.etcd.terms.CHECK_SECONDS", 0.01)
    await client.set("a", "")
    lose_quorum(client)
    assert await term_of(api) == 1
    await asyncio.sleep(0.02)
    counts = counted(client)
    assert await term_of(api) == 1
    assert counts == {RequestKind.READ_HERE: 1}
    del client._execute
    assert await term_of(api, "kv/put", {"key": b"a"}) == TERM


@pytest.mark.parametrize(("path", "fields"), [WITH_QUORUM[0], *WITHOUT_QUORUM[:3]])
@with_api
async def test_the_first_response_of_a_restored_cluster_has_its_lower_term(client, api, monkeypatch, path, fields):
    await call(api, "kv/put", key=b"a")
    await call(api, "cluster/member/list")
    execute = client._execute

    def restore(step, *_):
        monkeypatch.setattr(AsyncAdapter, "cluster_id", 0xAA)
        return execute(step)

    client.report, client._execute = {"cluster_id": "aa", "term": TERM - 1}, restore
    header = (await call(api, path, **fields)).header
    assert (header.cluster_id, header.raft_term) == (0xAA, TERM - 1)


@pytest.mark.usefixtures("polling")
@pytest.mark.parametrize("error", [PermissionDenied, Closed])
@with_api
async def test_polls_continue_without_an_identity_that_has_ended(client, api, error):
    async def fail(step):
        raise error("ended")

    ended, gateway = MemoryClient(), Gateway(client, "127.0.0.1", 0)
    stores = [gateway._new_api(each, name)._store for name, each in (("ended", ended), ("active", client))]
    for store in stores:
        await store.refresh_ids()
    intercept(ended, RequestKind.TERM, fail)
    client.report = {"term": TERM + 1}
    await polls(client)
    assert [store.header().raft_term for store in stores] == [TERM + 1] * 2
    stores[1].close()
    if error is not Closed:  # a closed client leaves by itself
        stores[0].close()
    await asyncio.sleep(0.01)
    assert gateway._terms._next is None


async def iterations_of_the_event_loop():
    """Leave time for dozens of polls, whatever the machine's load."""
    for _ in range(500):
        await asyncio.sleep(0)


@pytest.mark.usefixtures("polling")
@with_api
async def test_polls_start_if_a_leader_check_has_identified_the_cluster(client, api, monkeypatch):
    monkeypatch.setattr(AsyncAdapter, "cluster_id", 0xFF)
    store = GatewayStore(client, node="n1")  # so it needs no status request
    api.exits.callback(store.close)
    await store.ask(client.revision)
    client.report = {"term": TERM + 1}
    await iterations_of_the_event_loop()
    assert store.header().raft_term == TERM + 1


@pytest.mark.usefixtures("polling")
@pytest.mark.parametrize("fields", [READ, {"key": b"a"}])
@pytest.mark.parametrize(
    "error", [PermissionDenied("denied"), with_reason(Unavailable("timed out"), Reason.CREDENTIALS_REVOKED)]
)
@with_api
async def test_rejected_credentials_do_not_poll_until_they_work_again(client, api, error, fields):
    async def reject(step):
        raise error

    await call(api, "kv/put", key=b"a")
    intercept(client, RequestKind.TERM, reject)
    counts = counted(client)
    await iterations_of_the_event_loop()
    assert (counts[RequestKind.TERM], counts[None]) == (1, 0)
    del client._execute
    await call(api, "kv/range", **fields)
    client.report = {"term": TERM + 1}
    await iterations_of_the_event_loop()
    assert api._store.header().raft_term == TERM + 1


@pytest.mark.usefixtures("polling")
@with_api
async def test_polls_do_not_search_for_a_leader_while_no_node_has_one(client, api):
    await call(api, "kv/put", key=b"a")
    lose_quorum(client)
    client.report["leader"] = None
    counts = counted(client)
    await iterations_of_the_event_loop()
    assert counts[RequestKind.READ] == 1
    del client._execute
    client.report = {"term": TERM + 1}
    await iterations_of_the_event_loop()
    assert api._store.header().raft_term == TERM + 1


@pytest.mark.usefixtures("polling")
@with_api
async def test_polls_resume_after_an_outage_although_one_node_is_still_cut_off(client, api):
    await call(api, "kv/put", key=b"a")
    execute = client._execute

    async def add_node_without_leader(step, *_):
        result = await execute(step)
        if isinstance(step, Survey) and step.all_members:
            return [*result, {**result[0], "node": "n2", "role": "follower", "leader": None, "term": TERM}]
        return result

    client._execute = add_node_without_leader
    lose_quorum(client)
    client.report["leader"] = None
    await iterations_of_the_event_loop()
    client._execute = add_node_without_leader
    client.report = {"term": TERM + 1}
    await iterations_of_the_event_loop()
    assert api._store.header().raft_term == TERM + 1


@with_api
async def test_a_node_without_a_stored_term_is_not_asked_in_a_loop(client, api):
    async def no_term(step):
        assert counts[RequestKind.TERM] <= MAX_ATTEMPTS

    intercept(client, RequestKind.TERM, no_term)
    counts = counted(client)
    assert await term_of(api, "kv/put", {"key": b"a"}) == 1


@with_api
async def test_a_stale_read_that_several_nodes_may_have_served_has_their_lowest_term(client, api):
    await call(api, "kv/put", key=b"a", value=b"old")
    await elect(client, api, TERM + 1)
    execute = client._execute
    await move_to_follower(client, TERM)
    read = client._execute

    async def read_and_fail_over(step):
        await read(ASK_TERM)
        result = await read(step)
        await execute(ASK_TERM)  # a concurrent request reaches a node in the newer term
        return result

    intercept(client, RequestKind.READ_HERE, read_and_fail_over)
    lose_quorum(client)
    assert await term_of(api) == TERM


@with_api
async def test_a_stale_read_does_not_wait_for_a_leader_as_long_as_a_stream(client, api, monkeypatch):
    monkeypatch.setattr("zraft.etcd.store.STREAM_GRACE_SECONDS", 3600)
    await call(api, "kv/put", key=b"a", value=b"old")
    await call(api, "kv/put", key=b"a", value=b"new")
    await move_to_follower(client, TERM)
    lose_quorum(client)
    monkeypatch.setattr(client, "revision", time_out)
    intercept(client, RequestKind.READ, lambda step: asyncio.Event().wait())
    assert (await call(api, "kv/range", **READ)).kvs[0].value == b"old"


@pytest.mark.usefixtures("polling")
@with_api
async def test_polls_rotate_and_outlive_the_first_identity(client, api):
    gateway, clients = Gateway(client, "127.0.0.1", 0), [MemoryClient(), MemoryClient()]
    stores = [gateway._new_api(each, str(number))._store for number, each in enumerate(clients)]
    for store in stores:
        api.exits.callback(store.close)
        await store.refresh_ids()
    counts = [counted(each) for each in clients]
    await iterations_of_the_event_loop()
    assert all(each[RequestKind.TERM] > 1 for each in counts)
    stores[0].close()
    clients[1].report = {"term": TERM + 1}
    await iterations_of_the_event_loop()
    assert stores[1].header().raft_term == TERM + 1
