"""Lease renewal in virtual time, and the lease methods of both clients."""

import asyncio
import threading
from types import SimpleNamespace

import pytest

import zraft
from tests.unit.client.scripted_cluster import CLUSTER, A, Script, ok
from tests.wording import facts
from zraft.client.core.leases.renewals import KeptLease, KeptLeases
from zraft.client.leases import HeldLease, planned
from zraft.client.processes import grant_held
from zraft.errors import PermissionDenied
from zraft.protocol.codec import Op, ResultCode, encode_result
from zraft.protocol.kinds import RequestKind
from zraft.protocol.wire.clients import ResponseStatus
from zraft.txn import get, key, put


class Scene:
    """A client that was granted lease 7 for 10 seconds at time 100, and has a session."""

    def __init__(self):
        self.script = Script().with_session()
        self.begin = self.script.now
        self.lost_at = []
        self.suspended_seconds = 5.0
        self.lease = KeptLease(7, 10.0, self.begin + 10.0, self.on_lost, lambda: self.suspended_seconds)
        self.script.core.leases.add(self.lease)

    def on_lost(self):
        self.lost_at.append(self.script.now - self.begin)

    def next_renewal(self):
        """Return the next renewal and the time at which it is sent."""
        attempt = self.script.next_attempt(within=20.0)
        assert attempt.kind == RequestKind.COMMAND
        assert attempt.command[3:] == (Op.RENEW, ((7,),))
        return attempt, round(self.script.now - self.begin, 1)

    def wait(self, seconds):
        return self.script.sent(after=seconds)


@pytest.fixture
def scene():
    return Scene()


@pytest.mark.slow
def test_a_lease_is_renewed_three_times_per_ttl(scene):
    for expected in (3.3, 6.7, 10.0, 13.3):
        attempt, at = scene.next_renewal()
        assert at == expected
        scene.script.response(attempt, body=ok([10_000], 5))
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
    """Every tick scans all leases, so ticks must be rare."""
    asked = []
    leases = KeptLeases(lambda request, deadline, on_done: asked.append(on_done) or SimpleNamespace(done=False))
    for number in range(1, 301):
        leases.add(KeptLease(number, 10.0, 10.0 + number / 100, lambda: None))
    now, ticks = 0.0, 0
    while now < 20.0:
        leases.tick(now)
        ticks += 1
        while asked:
            asked.pop()((10.0, 1), None)
        now = max(now, leases.due_at)
    assert ticks < 100


def test_a_burst_of_progress_notifications_scans_the_leases_once():
    """A client with thousands of watches and leases would otherwise be busy for seconds."""
    leases = KeptLeases(lambda *_: SimpleNamespace(done=False))
    leases.add(KeptLease(1, 9.0, 9.0, lambda: None))
    assert [leases.hurry(2.5 + number / 10_000) for number in range(100)] == [True] + [False] * 99
    leases.add(KeptLease(2, 9.0, 9.5, lambda: None))
    assert leases.hurry(2.8)


def test_validity_counts_from_the_send_time_of_the_last_acknowledged_renewal(scene):
    attempt, _ = scene.next_renewal()
    scene.wait(0.09)
    scene.script.response(attempt, body=ok([10_000], 5))
    assert scene.lease.valid_until == pytest.approx(scene.begin + 13.33, abs=0.01)
    scene.script.down = {A, *scene.script.core.endpoints}
    scene.wait(20.0)
    assert scene.lost_at == [pytest.approx(13.33, abs=0.02)]
    assert scene.wait(20.0) == []  # renewals have stopped


def test_system_suspend_counts_against_the_ttl(scene):
    attempt, _ = scene.next_renewal()
    scene.suspended_seconds += 4.0  # before the answer
    scene.script.response(attempt, body=ok([10_000], 5))
    assert scene.lease.valid_until == pytest.approx(scene.begin + 3.33 + 10.0 - 4.0, abs=0.01)
    scene.suspended_seconds += 6.0
    assert scene.lease.valid_until <= scene.script.now
    scene.wait(4.0)
    assert len(scene.lost_at) == 1


def test_a_lease_that_the_cluster_does_not_know_is_lost_at_once(scene):
    attempt, at = scene.next_renewal()
    scene.script.response(attempt, body=ok([0], 5))
    scene.wait(0.0)
    assert scene.lost_at == [pytest.approx(at, abs=0.1)]


def test_a_failed_renewal_is_retried(scene):
    attempt, _ = scene.next_renewal()
    scene.script.response(attempt, ResponseStatus.REFUSED, b"no")
    attempt, at = scene.next_renewal()
    assert at == 4.3
    scene.script.response(attempt, body=ok([10_000], 5))
    assert scene.next_renewal()[1] == 7.7
    assert scene.lost_at == []


def test_an_unwanted_lease_is_left_to_expire(scene):
    attempt, _ = scene.next_renewal()
    scene.lease.is_abandoned = True
    scene.script.response(attempt, body=ok([10_000], 5))
    assert scene.wait(20.0) == []
    assert scene.lost_at == []


def test_a_lease_is_not_renewed_in_a_replacement_cluster(scene):
    """In the new cluster, the same id may belong to another client."""
    attempt, _ = scene.next_renewal()
    scene.script.cluster_at = dict.fromkeys(scene.script.core.endpoints, CLUSTER + 1)
    scene.script.response(attempt, ResponseStatus.OTHER_CLUSTER, b"")
    attempts = scene.wait(9.0)
    assert len(scene.lost_at) == 1
    assert [
        attempt for attempt in attempts if attempt.cluster == CLUSTER + 1 and attempt.kind == RequestKind.COMMAND
    ] == []


def test_closing_the_client_stops_renewals_and_calls_on_lost(scene):
    scene.script.core.close(scene.script.now + 0.2, lambda: None)
    assert [attempt.kind for attempt in scene.wait(20.0)] == [RequestKind.WRITE]  # the end of the session
    assert scene.lost_at == [0.0]


def test_a_lease_that_was_granted_just_before_the_client_closed_is_lost_too(scene):
    scene.script.core.close(scene.script.now + 0.2, lambda: None)
    scene.script.core.leases.add(KeptLease(8, 10.0, scene.begin + 10.0, scene.on_lost))
    assert scene.lost_at == [0.0, 0.0]


@pytest.mark.parametrize(
    ("replies", "outcome"),
    [
        ([(Op.GRANT, 4, 7)], (7, 6)),
        ([(Op.GRANT, 6, 7), (Op.RENEW, 1, 10)], (7, 9)),
        ([(Op.GRANT, 21, 7), (Op.RENEW, 1, 10)], (7, 9)),
        ([(Op.GRANT, 21, 7), (Op.RENEW, 1, 0), (Op.GRANT, 2, 8)], (8, 8)),
        ([(Op.GRANT, 21, 7), (Op.RENEW, 11, 10), (Op.GRANT, 2, 8)], (8, 8)),
        ([(Op.GRANT, 6, 7), (Op.RENEW, 1, None)], (7, 3)),
        ([(Op.GRANT, 21, 7), (Op.RENEW, 1, None)], None),
    ],
    ids=["prompt", "slow", "slower than the TTL", "expired", "slow renewal", "timeout", "timeout after the TTL"],
)
def test_the_wait_for_a_grant_does_not_use_up_the_lease(replies, outcome):
    """A reply is (the operation, its duration, the granted id or the renewed TTL). The outcome is (id, time left)."""
    clock = SimpleNamespace(now=0.0)
    steps = grant_held(10, lambda: HeldLease(planned(0, 10, clock.now, lambda: None, lambda: 0.0), lambda: clock.now))
    request = next(steps)
    with pytest.raises(StopIteration if outcome else zraft.OutcomeUnknown) as end:
        for op, seconds, value in replies:
            assert request.op == op
            clock.now += seconds
            response = SimpleNamespace(id=value) if op == Op.GRANT else (value, 1)
            request = steps.throw(zraft.OutcomeUnknown("timed out")) if value is None else steps.send(response)
    assert not outcome or (end.value.value.id, end.value.value._seconds_left()) == outcome


@pytest.mark.parametrize("module", ["sync", "aio"])
async def test_a_lease_is_held_although_its_grant_took_longer_than_its_ttl(node, monkeypatch, module):
    monkeypatch.setattr(f"zraft.client.{module}.suspended_seconds", lambda: 100.0 * bool(node.items))
    with zraft.Client([node.endpoint]) as client:
        async with zraft.AsyncClient([node.endpoint]) as async_client:
            lease = client.lease(60) if module == "sync" else await async_client.lease(60)
            assert not lease.lost


def test_revoking_a_lease_deletes_its_keys(client):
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


def test_a_key_expires_after_its_ttl(client, store):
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


def test_leases_can_be_granted_renewed_listed_and_revoked(client, store):
    assert client.grant_lease(5, 77)[:4] == (77, 5.0, 5.0, 0)
    chosen = client.grant_lease(60)
    with pytest.raises(zraft.LeaseExists, match="lease 77"):
        client.grant_lease(5, 77)
    store.time_ms += 2_000
    assert client.show_lease(77) == (77, 5.0, 3.0, 0, [])
    assert client.renew_lease(77) == (77, 5.0, 5.0, 0, None)
    assert [(lease.id, lease.left) for lease in client.leases()] == [(77, 5.0), (chosen.id, 58.0)]
    client.set("a", "1", lease=77)
    assert client.revoke_lease(77) == 2
    for gone in (client.renew_lease, client.revoke_lease, client.show_lease):
        with pytest.raises(zraft.LeaseNotFound, match="lease 77"):
            gone(77)


@pytest.mark.slow
def test_listing_leases_reads_all_pages(client, monkeypatch):
    monkeypatch.setattr("zraft.client.leases.PAGE_LEASES", 2)
    for number in (3, -1, 1, -2, 2):
        client.grant_lease(5, number)
    assert [lease.id for lease in client.leases()] == [-2, -1, 1, 2, 3]


@pytest.mark.slow
@pytest.mark.usefixtures("stall_free_clock")
def test_on_lost_is_called_and_may_use_the_client(store, client):
    called = threading.Event()

    def on_lost():
        client.set("lost", "yes")
        called.set()

    lease = client.lease(1, on_lost=on_lost)
    store.time_ms += 1_000  # as if nothing had been renewed
    assert called.wait(10.0)
    assert lease.lost
    assert client.get("lost") == b"yes"


@pytest.mark.slow
@pytest.mark.usefixtures("stall_free_clock")
async def test_async_leases_are_revoked_on_exit_and_report_loss(store, node):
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


def test_the_lease_unknown_code_raises_lease_not_found():
    script = Script().with_session()
    outcome = script.submit(zraft.client.leases.revoke(7))
    (attempt,) = script.sent()
    script.response(attempt, body=encode_result(ResultCode.LEASE_UNKNOWN, 7))
    assert type(outcome.error) is zraft.LeaseNotFound


@pytest.mark.parametrize("ttl", [0.5, -1, float("nan"), float("inf")])
def test_an_out_of_range_ttl_is_rejected(client, ttl):
    with pytest.raises(zraft.InvalidRequest, match=facts(f"1 ... 9000000000 ... {ttl}")):
        client.grant_lease(ttl)


def test_a_lease_id_of_the_wrong_type_is_rejected(client):
    with pytest.raises(TypeError, match=facts("lease ... int ... str")):
        client.revoke_lease("7")


@pytest.mark.parametrize("recovers", [False, True])
def test_the_reason_for_a_loss_includes_a_denial_of_the_last_renewal(recovers):
    asked = []
    leases = KeptLeases(lambda request, deadline, on_done: asked.append(on_done) or SimpleNamespace(done=False))
    lease = KeptLease(7, 9.0, 9.0, lambda: None)
    leases.add(lease)
    leases.tick(3.0)
    asked.pop()(None, PermissionDenied("no permission"))
    if recovers:
        leases.tick(5.0)
        asked.pop()((9.0, 1), None)
    leases.tick(20.0)
    assert ("no permission" in HeldLease(lease, lambda: 20.0).lost_reason) is not recovers
