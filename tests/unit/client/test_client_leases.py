"""Leases: how the core keeps them alive, by the clock of the test; and what both clients offer."""

import asyncio
import threading
from types import SimpleNamespace

import pytest

import zraft
from tests.unit.client.scripted_cluster import CLUSTER, A, Script, ok
from zraft.client.leases import KeptLease, KeptLeases
from zraft.statemachine.codec import Op, ResultCode, encode_result
from zraft.txn import get, key, put
from zraft.wire import ReplyStatus, RequestKind


class Scene:
    """A client that was granted lease 7 for 10 seconds at time 100, and has a session."""

    def __init__(self):
        self.script = Script().with_session()
        self.begin = self.script.now
        self.lost_at = []
        self.slept = 5.0
        self.lease = KeptLease(7, 10.0, self.begin + 10.0, self.on_lost, lambda: self.slept)
        self.script.core.leases.add(self.lease)

    def on_lost(self):
        self.lost_at.append(self.script.now - self.begin)

    def next_renewal(self):
        """The next one, and when it is sent."""
        copy = self.script.next_copy(within=20.0)
        assert copy.kind == RequestKind.COMMAND
        assert copy.command[3:] == (Op.RENEW, ((7,),))
        return copy, round(self.script.now - self.begin, 1)

    def wait(self, seconds):
        return self.script.sent(after=seconds)


@pytest.fixture
def scene():
    return Scene()


def test_a_lease_is_renewed_three_times_within_its_time(scene):
    for expected in (3.3, 6.7, 10.0, 13.3):
        copy, at = scene.next_renewal()
        assert at == expected
        scene.script.reply(copy, body=ok([10_000], 5))
    assert scene.lost_at == []


def test_leases_are_renewed_in_the_order_in_which_they_were_granted():
    """Otherwise a run of the simulator would not depend on its seed alone."""
    renewed = []
    leases = KeptLeases(lambda request, *_: renewed.append(request.arguments[0][0]) or SimpleNamespace(done=False))
    for number in range(1, 30):
        leases.add(KeptLease(number, 10.0, 10.0, lambda: None))
    leases.tick(5.0)
    assert renewed == list(range(1, 30))


def test_leases_are_renewed_several_at_a_time():
    """For each renewal the client looks at all its leases."""
    asked = []
    leases = KeptLeases(lambda request, deadline, on_done: asked.append(on_done) or SimpleNamespace(done=False))
    for number in range(1, 301):
        leases.add(KeptLease(number, 10.0, 10.0 + number / 100, lambda: None))
    now, looks = 0.0, 0
    while now < 20.0:
        leases.tick(now)
        looks += 1
        while asked:
            asked.pop()((10.0, 1), None)
        now = max(now, leases.due_at)
    assert looks < 100


def test_the_holder_counts_from_when_it_sent_the_last_renewal_that_was_answered(scene):
    copy, _ = scene.next_renewal()
    scene.wait(0.09)
    scene.script.reply(copy, body=ok([10_000], 5))
    assert scene.lease.valid_until == pytest.approx(scene.begin + 13.33, abs=0.01)
    scene.script.down = {A, *scene.script.core.endpoints}
    scene.wait(20.0)
    assert scene.lost_at == [pytest.approx(13.33, abs=0.02)]
    assert scene.wait(20.0) == []  # it is over


def test_the_time_counts_in_which_the_computer_slept(scene):
    copy, _ = scene.next_renewal()
    scene.slept += 4.0  # before the answer
    scene.script.reply(copy, body=ok([10_000], 5))
    assert scene.lease.valid_until == pytest.approx(scene.begin + 3.33 + 10.0 - 4.0, abs=0.01)
    scene.slept += 6.0
    assert scene.lease.valid_until <= scene.script.now
    scene.wait(4.0)
    assert len(scene.lost_at) == 1


def test_a_lease_that_the_cluster_does_not_know_is_lost_at_once(scene):
    copy, at = scene.next_renewal()
    scene.script.reply(copy, body=ok([0], 5))
    scene.wait(0.0)
    assert scene.lost_at == [pytest.approx(at, abs=0.1)]


def test_a_renewal_that_failed_is_followed_by_another(scene):
    copy, _ = scene.next_renewal()
    scene.script.reply(copy, ReplyStatus.REFUSED, b"no")
    copy, at = scene.next_renewal()
    assert at == 4.3
    scene.script.reply(copy, body=ok([10_000], 5))
    assert scene.next_renewal()[1] == 7.7
    assert scene.lost_at == []


def test_a_lease_that_nobody_wants_is_left_to_end(scene):
    copy, _ = scene.next_renewal()
    scene.lease.unwanted = True
    scene.script.reply(copy, body=ok([10_000], 5))
    assert scene.wait(20.0) == []
    assert scene.lost_at == []


def test_a_lease_of_another_cluster_is_not_renewed_in_the_next_one(scene):
    """There the same id may be somebody else's."""
    copy, _ = scene.next_renewal()
    scene.script.cluster_at = dict.fromkeys(scene.script.core.endpoints, CLUSTER + 1)
    scene.script.reply(copy, ReplyStatus.OTHER_CLUSTER, b"")
    copies = scene.wait(9.0)
    assert len(scene.lost_at) == 1
    assert [copy for copy in copies if copy.cluster == CLUSTER + 1 and copy.kind == RequestKind.COMMAND] == []


def test_a_client_that_is_closed_renews_nothing_and_calls_nobody(scene):
    scene.script.core.close(scene.script.now + 0.2, lambda: None)
    assert [copy.kind for copy in scene.wait(20.0)] == [RequestKind.WRITE]  # the end of the session
    assert scene.lost_at == []


def test_keys_go_with_their_lease(client):
    with client.lease(ttl=10) as lease:
        client.set("web/1", "here", lease=lease)
        client.set("web/2", "here", lease=lease.id)
        client.txn([key("web/1").lease == lease], [put("web/3", "here", lease=lease)])
        client.set("web/2", "stays")
        assert client.show_lease(lease).keys == [b"web/1", b"web/3"]
        assert (lease.ttl, lease.lost) == (10.0, False)
    assert lease.lost
    assert client.range("web/") == [(b"web/2", b"stays")]
    with pytest.raises(zraft.LeaseNotFound):
        lease.revoke()


def test_a_key_with_a_time_to_live(client, store):
    client.set("a", "1", ttl=2.5)
    store.time_ms += 2_499
    client.set("b", "1")
    assert client.get("a") == b"1"
    store.time_ms += 1
    client.set("b", "2")
    assert client.get("a") is None
    with pytest.raises(zraft.InvalidRequest, match="not both"):
        client.set("a", "1", ttl=1, lease=5)
    with pytest.raises(zraft.InvalidRequest, match="from 1 to 9000000000 seconds"):
        client.set("a", "1", ttl=0.5)


def test_leases_one_by_one(client, store):
    assert client.grant_lease(5, 77)[:4] == (77, 5.0, 5.0, 1)
    chosen = client.grant_lease(60)
    with pytest.raises(zraft.LeaseExists, match="lease 77 exists already"):
        client.grant_lease(5, 77)
    store.time_ms += 2_000
    assert client.show_lease(77) == (77, 5.0, 3.0, 1, [])
    assert client.renew_lease(77) == (77, 5.0, 5.0, 1, None)
    assert [(lease.id, lease.left) for lease in client.leases()] == [(77, 5.0), (chosen.id, 58.0)]
    client.set("a", "1", lease=77)
    assert client.revoke_lease(77) == 3
    for gone in (client.renew_lease, client.revoke_lease, client.show_lease):
        with pytest.raises(zraft.LeaseNotFound, match="lease 77 has expired, was revoked or never existed"):
            gone(77)


def test_more_leases_than_a_page(client, monkeypatch):
    monkeypatch.setattr("zraft.client.leases.PAGE_LEASES", 2)
    for number in (3, -1, 1, -2, 2):
        client.grant_lease(5, number)
    assert [lease.id for lease in client.leases()] == [-2, -1, 1, 2, 3]


def test_who_loses_a_lease_is_called_and_may_use_the_client(store, client):
    called = threading.Event()

    def on_lost():
        client.set("lost", "yes")
        called.set()

    lease = client.lease(1, on_lost=on_lost)
    store.time_ms += 1_000  # as if nothing had been renewed
    assert called.wait(10.0)
    assert lease.lost
    assert client.get("lost") == b"yes"


async def test_the_same_for_asyncio(store, node):
    async with zraft.AsyncClient([node.endpoint]) as client:
        async with await client.lease(10) as lease:
            await client.set("web/1", "here", lease=lease)
            assert not lease.lost
        assert await client.get("web/1") is None
        called = asyncio.Event()
        lease = await client.lease(1, on_lost=called.set)
        store.time_ms += 1_000
        await called.wait()
        assert lease.lost
        assert (await client.txn([], [get("web/1")])).results == [None]


def test_a_command_that_the_nodes_refuse_has_no_effect():
    """What the codes of feature level 2 raise."""
    script = Script().with_session()
    outcome = script.submit(zraft.client.leases.revoke(7))
    (copy,) = script.sent()
    script.reply(copy, body=encode_result(ResultCode.LEASE_UNKNOWN, 7))
    assert type(outcome.error) is zraft.LeaseNotFound


@pytest.mark.parametrize("ttl", [0.5, -1, float("nan"), float("inf")])
def test_a_time_that_no_lease_can_have(client, ttl):
    with pytest.raises(zraft.InvalidRequest, match=f"from 1 to 9000000000 seconds, not {ttl}"):
        client.grant_lease(ttl)


def test_a_lease_id_of_the_wrong_type(client):
    with pytest.raises(TypeError, match="a lease is an int or a lease object, not str"):
        client.revoke_lease("7")
