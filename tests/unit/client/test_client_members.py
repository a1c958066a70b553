"""Membership changes and member discovery, with both clients."""

import asyncio
import json
import time
from functools import partial

import pytest

import zraft
from tests.unit.client.fake_node import FakeNode, Store
from tests.unit.eventually import eventually
from tests.wording import facts
from zraft.client.core.core import ClientCore
from zraft.client.io.sockets import Sockets
from zraft.diagnosis import most_authoritative
from zraft.protocol.kinds import RequestKind
from zraft.protocol.wire.clients import ResponseStatus

pytestmark = pytest.mark.slow

PEER = "tcp://127.0.0.1:7204"


def call_sync(endpoints, call, timeout):
    with zraft.Client(endpoints, timeout) as client:
        return call(client)


def call_async(endpoints, call, timeout):
    async def main():
        async with zraft.AsyncClient(endpoints, timeout) as client:
            awaitable = call(client)
            return await awaitable

    return asyncio.run(main())


@pytest.fixture(params=[call_sync, call_async], ids=["Client", "AsyncClient"])
def ask(request):
    """A function `ask(endpoints, call, timeout)` that runs `call` on a new client of each kind."""
    return partial(request.param, timeout=5.0)


def leader_that_answers(status, body):
    node = FakeNode()
    node.intercept = lambda item: (status, body) if item[1] == RequestKind.MEMBERS else None
    return node


def changes(node):
    return [json.loads(body) for _, kind, body in node.items if kind == RequestKind.MEMBERS]


def test_each_membership_change_sends_the_expected_request(ask):
    with leader_that_answers(ResponseStatus.OK, b'{"index": 17}') as leader, FakeNode(name="n4") as new:
        at = {"peer": PEER, "client": new.endpoint}
        calls = [
            lambda client: client.add_member("n4", PEER, new.endpoint),
            lambda client: client.add_member("n4", PEER, new.endpoint, learner=True),
            lambda client: client.remove_member("n2"),
            lambda client: client.promote_member("n4"),
            lambda client: client.set_members(["n1", "n4"], {"n4": at}),
            lambda client: client.set_members(name for name in ("n1", "n2")),
        ]
        assert [ask([leader.endpoint], call) for call in calls] == [17] * len(calls)
        assert changes(leader) == [
            {"op": "add", "id": "n4", **at, "learner": False},
            {"op": "add", "id": "n4", **at, "learner": True},
            {"op": "remove", "id": "n2"},
            {"op": "promote", "id": "n4"},
            {"op": "set", "voters": ["n1", "n4"], "nodes": {"n4": at}},
            {"op": "set", "voters": ["n1", "n2"], "nodes": {}},
        ]
        assert {kind for _, kind, _ in new.items} == {RequestKind.STATUS}, "it is not a member yet"


def test_a_rejected_change_reports_the_reason_from_the_leader(ask):
    reason = "n2 is not a member"
    refused = pytest.raises(zraft.InvalidRequest, match=f"^members remove: {reason}$")
    with leader_that_answers(ResponseStatus.REFUSED, reason.encode()) as leader, refused:
        ask([leader.endpoint], lambda client: client.remove_member("n2"))


@pytest.mark.parametrize("body", [b"", b"{}", b"[]", b'{"index": null}', b"\xff"])
def test_a_malformed_response_is_an_unknown_outcome(ask, body):
    unknown = pytest.raises(zraft.OutcomeUnknown, match="malformed response")
    with leader_that_answers(ResponseStatus.OK, body) as leader, unknown:
        ask([leader.endpoint], lambda client: client.remove_member("n2"))


def test_adding_a_member_fails_if_another_node_has_its_address(ask):
    with leader_that_answers(ResponseStatus.OK, b'{"index": 1}') as leader, FakeNode(name="n2") as other:
        at = {"peer": PEER, "client": other.endpoint}
        for call in (
            lambda client: client.add_member("n4", PEER, other.endpoint),
            lambda client: client.set_members(["n4"], {"n4": at}),
        ):
            with pytest.raises(zraft.InvalidRequest, match=facts(f"{other.endpoint} ... n2 ... not n4 ... nothing")):
                ask([leader.endpoint], call)
        assert changes(leader) == []


@pytest.mark.usefixtures("stall_free_clock")
def test_adding_an_unreachable_member_fails_fast(ask, monkeypatch):
    monkeypatch.setattr("zraft.client.requests.NEW_MEMBER_SECONDS", 0.2)
    with leader_that_answers(ResponseStatus.OK, b'{"index": 1}') as leader:
        with FakeNode() as gone:
            pass
        start = time.monotonic()
        with pytest.raises(zraft.InvalidRequest, match=facts(f"no node ... {gone.endpoint} ... start n4")):
            ask([leader.endpoint], lambda client: client.add_member("n4", PEER, gone.endpoint))
        assert 0.15 < time.monotonic() - start < 2.0
        assert changes(leader) == []


@pytest.mark.usefixtures("stall_free_clock")
def test_a_new_member_gets_the_time_for_a_handshake_on_a_long_link(ask, monkeypatch):
    monkeypatch.setattr("zraft.client.requests.NEW_MEMBER_SECONDS", -1.0)
    monkeypatch.setattr(ClientCore, "handshake_seconds", property(lambda _: 6.0, lambda *_: None), raising=False)
    with leader_that_answers(ResponseStatus.OK, b'{"index": 1}') as leader, FakeNode(name="n4") as new:
        assert ask([leader.endpoint], lambda client: client.add_member("n4", PEER, new.endpoint)) == 1


@pytest.mark.parametrize(
    "address", ["127.0.0.1:7104", "", "tcp://*:7104", "tcp://0.0.0.0:7104", "tcp://127.0.0.1:99999"]
)
def test_an_invalid_member_address_is_rejected_locally(ask, address):
    good = "tcp://127.0.0.1:7104"
    for peer, client_address, use in ((address, good, "peer"), (good, address, "client")):
        at = {"peer": peer, "client": client_address}
        for call in (
            lambda client, at=at: client.add_member("n4", at["peer"], at["client"]),
            lambda client, at=at: client.set_members(["n4"], {"n4": at}),
        ):
            with pytest.raises(zraft.InvalidRequest, match=facts(f"n4: ... tcp://host:port ... {use} address")):
                ask(["tcp://127.0.0.1:1"], call)


# ---- listing the members -----------------------------------------------------------------------------------------


def report(node, role, term, members, commit_index=5):
    """Build a status report. `members` lists the endpoints of n1, n2 and so on."""
    listed = [{"id": f"n{number}", "client": client} for number, client in enumerate(members, 1)]
    return {"node": node, "role": role, "term": term, "members": listed, "commit_index": commit_index}


def set_status(node, status):
    answer = (int(ResponseStatus.OK), json.dumps(status).encode())
    node.intercept = lambda item: answer if item[1] == RequestKind.STATUS else None


@pytest.mark.usefixtures("stall_free_clock")
def test_members_come_from_the_leader_even_if_its_endpoint_is_not_configured(ask):
    with FakeNode() as follower, FakeNode() as leader, FakeNode() as gone:
        endpoints = [follower.endpoint, leader.endpoint]
        set_status(follower, report("n1", "follower", 3, endpoints))
        set_status(leader, report("n2", "leader", 3, [*endpoints, "tcp://127.0.0.1:1"]))
        members = ask([follower.endpoint], lambda client: client.members(timeout=0.2))
        assert [member["id"] for member in members] == ["n1", "n2", "n3"]
        # Without `all_members`, only the configured endpoints are queried.
        assert len(ask([follower.endpoint], lambda client: client.status())) == 1
        everyone = ask([follower.endpoint], lambda client: client.status(all_members=True, timeout=0.2))
        assert [one["endpoint"] for one in everyone] == [*endpoints, "tcp://127.0.0.1:1"]
        assert everyone[2]["error"] and everyone[2]["node"] is None
        set_status(gone, report("n9", "joining", 0, []))
        with pytest.raises(zraft.Unavailable, match=facts("no ... membership")):
            ask([gone.endpoint], lambda client: client.members())


def test_status_includes_discovered_members_only_on_request():
    with FakeNode() as known, FakeNode(name="n2") as other:
        known.members = [known.endpoint, other.endpoint]
        with zraft.Client([known.endpoint]) as client:
            client.set("k", "1")
            eventually(lambda: other.endpoint in client._thread._core.endpoints)
            assert [one["endpoint"] for one in client.status()] == [known.endpoint]
            assert len(client.status(all_members=True)) == 2


@pytest.mark.usefixtures("stall_free_clock")
def test_a_member_that_responds_at_another_endpoint_is_not_reported_missing(ask, node):
    """Behind a proxy, the advertised address may be unreachable for the client."""
    set_status(node, report("n1", "leader", 3, ["tcp://127.0.0.1:1"]))
    reports = ask([node.endpoint], lambda client: client.status(all_members=True, timeout=0.3))
    assert [one["endpoint"] for one in reports] == [node.endpoint]


def test_the_newest_leader_or_most_up_to_date_node_is_authoritative():
    here = ["tcp://a:1"]
    old_leader, leader = report("n1", "leader", 3, here), report("n2", "leader", 4, here)
    follower, behind = report("n3", "follower", 4, here), report("n4", "follower", 4, here, commit_index=2)
    removed, joining, silent = report("n5", "removed", 9, []), report("n6", "joining", 0, []), {"members": None}
    assert most_authoritative([old_leader, leader, follower, removed, joining, silent]) is leader
    assert most_authoritative([behind, follower, silent]) is follower
    assert most_authoritative([joining, silent]) is None


# ---- following the members ---------------------------------------------------------------------------------------


def test_the_blocking_client_follows_membership_and_closes_unused_sockets(monkeypatch):
    made = []

    class Watched(Sockets):
        def __init__(self, security):
            super().__init__(security)
            made.append(self)

    monkeypatch.setattr("zraft.client.io.polling.Sockets", Watched)
    store = Store()
    with FakeNode(store) as first, FakeNode(store) as second:
        first.members = [first.endpoint, second.endpoint]
        second.members = [second.endpoint]
        with zraft.Client([first.endpoint]) as client:
            client.set("k", "1")
            eventually(lambda: second.endpoint in client._thread._core.endpoints)
            first.stop()
            assert client.set("k", "2") == 2
            eventually(lambda: set(made[0].by_endpoint) == {second.endpoint})
            assert client.get("k") == b"2"


async def test_the_async_client_follows_membership_and_closes_unused_sockets():
    store = Store()
    with FakeNode(store) as first, FakeNode(store) as second:
        first.members = [first.endpoint, second.endpoint]
        second.members = [second.endpoint]
        async with zraft.AsyncClient([first.endpoint]) as client:
            await client.set("k", "1")
            runner = client._runner
            assert runner is not None
            while second.endpoint not in runner._core.endpoints:
                await asyncio.sleep(0.01)
            first.stop()
            assert await client.set("k", "2") == 2
            while set(runner._sockets.by_endpoint) != {second.endpoint}:
                await asyncio.sleep(0.01)
            assert set(runner._readers) == {second.endpoint}
            assert await client.get("k") == b"2"
