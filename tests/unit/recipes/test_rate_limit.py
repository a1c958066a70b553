"""The arguments, results and keys of a rate limit, on a node whose clock the test controls."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from math import inf, nan
from unittest.mock import patch

import pytest

from tests.patience import PATIENT_SECONDS
from tests.unit.recipes.virtual_node import in_virtual_time, limit_to_usage
from zraft import Closed, InvalidRequest, LockTimeout, OutcomeUnknown, QuotaExceeded, Unavailable
from zraft.local.cluster import eventually
from zraft.recipes import AsyncRateLimit, Lock, RateLimit
from zraft.recipes.locks.base import MAX_NAME_BYTES
from zraft.recipes.rate_limit import WAITERS, ZERO


def admitted(limit, calls=10):
    return sum(limit.acquire(blocking=False) for _ in range(calls))


def window_lease(client):
    return client.get_entry("a/.window/3600000").lease


def until_waiting(client):
    eventually("a caller waits", lambda: client.range("a/.waiters/"), PATIENT_SECONDS)


@pytest.mark.parametrize(
    ("options", "error", "subject"),
    [
        *(({"limit": limit}, InvalidRequest, "limit") for limit in (0, -1, 1.5, nan)),
        ({"limit": "5"}, TypeError, "limit"),
        *(({"per": per}, InvalidRequest, "per") for per in (0, 0.999, inf, nan, True, None, "1")),
        ({"timeout": -1}, InvalidRequest, "timeout"),
        ({"name": "a" * MAX_NAME_BYTES}, InvalidRequest, "name"),
        ({"client": None}, TypeError, "Client"),
    ],
)
def test_the_constructor_rejects_an_invalid_argument(client, options, error, subject):
    with pytest.raises(error, match=subject):
        RateLimit(**{"client": client, "name": "a", "limit": 5, "per": 1} | options)


@pytest.mark.parametrize("options", [{"timeout": -1}, {"timeout": "1"}, {"timeout": 1, "blocking": False}])
def test_an_invalid_wait_writes_nothing(client, options):
    with pytest.raises(InvalidRequest, match="timeout"):
        RateLimit(client, "a", 5, per=1).acquire(**options)
    assert client.range("a/") == []


def test_a_full_window_rejects_calls_without_a_change(client):
    limit = RateLimit(client, "a", 2, per=timedelta(hours=1), timeout=0)
    with limit as entered:
        assert entered is limit and limit.acquire() is True
    revision = client.revision()
    assert [limit.acquire(0), limit.acquire(False), limit.acquire(blocking=False)] == [False] * 3
    with pytest.raises(LockTimeout, match="a: "), limit:
        pytest.fail("the block ran")
    assert client.revision() == revision


def test_the_longest_name_can_wait(client):
    name = "a" * (MAX_NAME_BYTES - len(client.namespace_prefix + WAITERS + b"3600000/ff"))
    with Lock(client, name + "/.waiters/3600000/00"):
        assert not RateLimit(client, name, 1, per=3600).acquire(0.05)  # it lines up behind that waiter


def test_each_caller_applies_its_own_limit(client):
    low, high = RateLimit(client, "a", 2, per=3600.5), RateLimit(client, "a", 5, per=timedelta(seconds=3600.5))
    assert [admitted(low), admitted(high), admitted(low)] == [2, 3, 0]
    assert client.show_lease(client.get_entry("a/.window/3600500").lease).ttl == 3600.5


@pytest.mark.parametrize("periods", [(360, 3600), (3600, 360)])
def test_periods_are_independent(client, periods):
    first, second = RateLimit(client, "a", 5, periods[0]), RateLimit(client, "a", 3, periods[1])
    assert [admitted(first, 4), admitted(second), admitted(first)] == [4, 3, 1]


@pytest.mark.parametrize("cost", [0, -1, 1.5, nan, inf, 6, "1", None])
def test_an_invalid_cost_writes_nothing(client, cost):
    limit = RateLimit(client, "a", 5, per=1)
    for call in (limit.acquire, limit.retry_after):
        with pytest.raises((InvalidRequest, TypeError), match="a: the cost"):
            call(cost=cost)
    assert client.range("a/") == []


def test_a_refused_cost_leaves_its_room_to_cheaper_calls(client):
    limit = RateLimit(client, "a", 100, per=3600)
    assert [limit.acquire(0, cost=cost) for cost in (9, 60, 32, 31, 1)] == [True, True, False, True, False]


def test_an_infinite_limit_admits_a_large_cost(client):
    assert all(RateLimit(client, "a", inf, per=3600).acquire(0, cost=10**18) for _ in range(2))


def test_other_names_namespaces_and_recipes_are_independent(client):
    client.set("a", "mine")
    with Lock(client, "a"):
        for owner, name in ((client, "a"), (client, "a/b"), (client.namespace("n/"), "a")):
            assert admitted(RateLimit(owner, name, 2, per=3600)) == 2
    assert client.get("a") == b"mine"


@pytest.mark.parametrize(("key", "count"), [("a/.window", 3), ("a/.window/3600000", ZERO + 3)])
def test_an_imported_window_keeps_its_count(client, key, count):
    client.set(key, str(count), ttl=3600)  # as `import` writes it, with a version of 1
    assert admitted(RateLimit(client, "a", 5, per=3600)) == 2


def test_a_new_caller_takes_only_the_room_that_waiters_leave(client, other):
    with Lock(other, "a/.waiters/3600000/00"):  # like a waiter that was killed
        assert [RateLimit(client, "a", 5, per).remaining() for per in (60, 3600)] == [5, 4]
        assert [RateLimit(client, "a", 5, 3600).retry_after(cost=cost) for cost in (2, 3)] == [0, 3600]
        assert admitted(RateLimit(client, "a", 1, per=3600)) == 0
        assert admitted(RateLimit(client, "a", 5, per=3600)) == 4


@pytest.mark.parametrize("reset", [lambda c: c.delete_prefix("a/.window"), lambda c: c.revoke_lease(window_lease(c))])
def test_a_reset_admits_a_waiting_thread(client, other, reset):
    limit = RateLimit(client, "a", 1, per=3600)
    assert limit.acquire()
    with ThreadPoolExecutor() as pool:
        waiter = pool.submit(limit.acquire)
        until_waiting(other)
        reset(other)
        assert waiter.result()
    assert other.range("a/") == [(b"a/.window", b"1"), (b"a/.window/3600000", b"%d" % (ZERO + 1))]
    assert other.get_entry("a/.window").lease == window_lease(other) != 0


def test_closing_the_client_ends_a_wait(client, other):
    limit = RateLimit(client, "a", 1, per=3600)
    assert limit.acquire()
    with ThreadPoolExecutor() as pool:
        waiter = pool.submit(limit.acquire)
        until_waiting(other)
        client.close()
        assert isinstance(waiter.exception(), Closed)


@in_virtual_time
async def test_a_full_quota_admits_nobody(node):
    await node.client.set("a/other", "v")
    limit_to_usage(node)
    with pytest.raises(QuotaExceeded):
        await AsyncRateLimit(node.client, "a", 5, per=1).acquire()


@in_virtual_time
async def test_concurrent_costs_fill_a_window_exactly(node):
    limit = AsyncRateLimit(node.client, "a", 100, per=3600)
    assert sum(await asyncio.gather(*(limit.acquire(0, cost=30) for _ in range(20)))) == 3
    assert await limit.remaining() == 10
    assert sum(await asyncio.gather(*(limit.acquire(0) for _ in range(20)))) == 10


@in_virtual_time
async def test_a_timeout_before_the_end_of_the_window_still_notices_a_reset(node):
    limit = AsyncRateLimit(node.client, "a", 1, per=3600)
    await limit.acquire()
    waiter = asyncio.create_task(limit.acquire(10))
    await asyncio.sleep(1)
    await node.client.delete_prefix("a/.window")
    assert await waiter and node.now < 2


def delay_requests(node, seconds):
    send = node.send_client

    def send_later(*frame, is_response):
        asyncio.get_running_loop().call_later(seconds, send, *frame, is_response)
        return True

    node.send_client = send_later


async def seconds_to_fail(node, **options):
    began = node.now
    with pytest.raises((Unavailable, OutcomeUnknown), match="acquire on 'a'"):
        await AsyncRateLimit(node.client, "a", 5, per=3600).acquire(**options)
    return node.now - began


@in_virtual_time
async def test_an_admission_is_one_request_even_with_a_new_object(node):
    await AsyncRateLimit(node.client, "a", 5, per=3600).acquire()
    frames = node.frames
    for _ in range(4):
        assert await AsyncRateLimit(node.client, "a", 5, per=3600).acquire(blocking=False)
    assert node.frames - frames == 4


@in_virtual_time
async def test_a_reset_takes_effect_in_a_window_that_is_known_to_be_full(node):
    limit = AsyncRateLimit(node.client, "a", 1, per=3600)
    assert [await limit.acquire(0), await limit.acquire(0)] == [True, False]
    await node.client.delete_prefix("a/.window")
    assert [await limit.acquire(0), await limit.acquire(0)] == [True, False]


@in_virtual_time
async def test_a_client_remembers_a_bounded_number_of_windows(node):
    with patch("zraft.recipes.rate_limit.MAX_REMEMBERED", 3):
        for name in "abcde":
            await (limit := AsyncRateLimit(node.client, name, 1, per=3600)).acquire()
    assert limit._shared.known.cache_info().currsize == 3


@pytest.mark.parametrize(
    ("options", "seconds"), [({"blocking": False}, 0.2), ({"timeout": 0.2}, 0.2), ({"timeout": 0.5}, 0.5)]
)
@in_virtual_time
async def test_a_timeout_holds_in_a_known_outage(node, options, seconds):
    await node.client.set("other", "v")
    node.is_down = True
    assert await seconds_to_fail(node, **options) < 2
    for pause in (0, 0, 30):
        await asyncio.sleep(pause)
        assert await seconds_to_fail(node, **options) == pytest.approx(seconds, abs=0.02)


@pytest.mark.parametrize("after_outage", [False, True])
@in_virtual_time
async def test_an_idle_client_on_a_slow_link_gets_its_answers(node, after_outage):
    delay_requests(node, 0.3)
    await node.client.set("other", "v")
    if after_outage:
        node.is_down = True
        await seconds_to_fail(node, blocking=False)
        node.is_down = False
    for is_admitted in (True, True, False, False):
        await asyncio.sleep(15)
        assert await AsyncRateLimit(node.client, "a", 2, per=3600).acquire(blocking=False) == is_admitted


@in_virtual_time
async def test_a_full_window_whose_time_is_up_refuses_nobody(node):
    limit = AsyncRateLimit(node.client, "a", 1, per=1)
    await limit.acquire()
    await asyncio.sleep(1)
    node.store.time_ms += 1000  # reads still show the window, because no log entry has removed it
    assert await limit.retry_after() == 0 and await limit.acquire(blocking=False)


@in_virtual_time
async def test_a_slow_read_is_not_taken_for_an_outage_while_others_are_served(node):
    limit, serve = AsyncRateLimit(node.client, "a", 5, per=3600), node.send_client
    await limit.acquire()
    node.send_client = lambda *frame, is_response: True  # the read is held up, as by a backlog
    call = asyncio.create_task(limit.acquire(blocking=False))
    await asyncio.sleep(0.2)
    node.send_client = serve
    await node.client.get("other")
    assert await call
