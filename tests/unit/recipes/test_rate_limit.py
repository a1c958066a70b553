"""The arguments, results and keys of a rate limit, on a node whose clock the test controls."""

from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from math import inf, nan

import pytest

from tests.patience import PATIENT_SECONDS
from tests.unit.recipes.virtual_node import in_virtual_time, limit_to_usage
from zraft import Closed, InvalidRequest, LockTimeout, QuotaExceeded
from zraft.local.cluster import eventually
from zraft.recipes import AsyncRateLimit, Lock, RateLimit
from zraft.recipes.locks.base import MAX_NAME_BYTES
from zraft.recipes.rate_limit import WAITERS


def admitted(limit, calls=10):
    return sum(limit.acquire(blocking=False) for _ in range(calls))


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
    limit = RateLimit(client, "a" * (MAX_NAME_BYTES - len(client.namespace_prefix + WAITERS + b"ff")), 1, per=3600)
    assert [limit.acquire(), limit.acquire(0.05)] == [True, False]


def test_each_caller_applies_its_own_limit_and_the_first_sets_the_length(client):
    low, high = RateLimit(client, "a", 2, per=3600.5), RateLimit(client, "a", 5, per=7200)
    assert [admitted(low), admitted(high), admitted(low)] == [2, 3, 0]
    assert client.show_lease(client.get_entry("a/.window").lease).ttl == 3600.5


def test_other_names_namespaces_and_recipes_are_independent(client):
    client.set("a", "mine")
    with Lock(client, "a"):
        for owner, name in ((client, "a"), (client, "a/b"), (client.namespace("n/"), "a")):
            assert admitted(RateLimit(owner, name, 2, per=3600)) == 2
    assert client.get("a") == b"mine"


def test_an_imported_window_keeps_its_count(client):
    client.set("a/.window", "3", ttl=3600)  # as `import` writes it, with a version of 1
    assert admitted(RateLimit(client, "a", 5, per=3600)) == 2


def test_a_new_caller_takes_only_the_room_that_waiters_leave(client, other):
    with Lock(other, "a/.waiters/00"):  # like a waiter that was killed
        assert admitted(RateLimit(client, "a", 1, per=3600)) == 0
        assert admitted(RateLimit(client, "a", 5, per=3600)) == 4


@pytest.mark.parametrize("reset", [lambda c: c.delete("a/.window"), lambda c: c.set("a/.window", "0")])
def test_a_reset_admits_a_waiting_thread(client, other, reset):
    limit = RateLimit(client, "a", 1, per=3600)
    assert limit.acquire()
    with ThreadPoolExecutor() as pool:
        waiter = pool.submit(limit.acquire, PATIENT_SECONDS)
        until_waiting(other)
        reset(other)
        assert waiter.result()
    assert other.range("a/") == [(b"a/.window", b"1")] and other.get_entry("a/.window").lease


def test_closing_the_client_ends_a_wait(client, other):
    limit = RateLimit(client, "a", 1, per=3600)
    assert limit.acquire()
    with ThreadPoolExecutor() as pool:
        waiter = pool.submit(limit.acquire, PATIENT_SECONDS)
        until_waiting(other)
        client.close()
        assert isinstance(waiter.exception(), Closed)


@in_virtual_time
async def test_a_full_quota_admits_nobody(node):
    await node.client.set("a/other", "v")
    limit_to_usage(node)
    with pytest.raises(QuotaExceeded):
        await AsyncRateLimit(node.client, "a", 5, per=1).acquire()
