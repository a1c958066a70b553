"""The bounds on password hashing."""

import asyncio
from functools import wraps
from threading import Semaphore

import pytest

from tests.unit.etcd.raw_client import until
from zraft.auth.passwords import PasswordHash
from zraft.etcd.auth import authentication
from zraft.etcd.errors import EtcdError


class Hashing:
    """Logins whose hashes each wait for a permit. `started` lists their passwords."""

    def __init__(self):
        self.started, self.permits = [], Semaphore(0)
        self.logins = authentication.Logins()
        self.hashes = {"app": PasswordHash(b"salt", b"right")}

    def scrypt(self, password, salt):
        self.started.append(password)
        assert self.permits.acquire(timeout=30)
        return password

    def login(self, host, password, user="app"):
        return asyncio.create_task(self.logins.check(host, user, password, self.hashes.get(user)))


@pytest.fixture
def hashing(monkeypatch):
    hashing = Hashing()
    monkeypatch.setattr("zraft.auth.passwords._scrypt", hashing.scrypt)
    return hashing


def scenario(test):
    @wraps(test)
    def run(hashing, **fixtures):
        asyncio.run(test(hashing, **fixtures))
        assert (hashing.logins._total, hashing.logins._pending, hashing.logins._host_locks) == (0, {}, {})

    return run


@scenario
async def test_only_a_repeated_attempt_skips_the_hash_whether_or_not_the_user_exists(hashing):
    hashing.permits.release(10)
    for _ in range(2):
        assert await hashing.login("a", b"right")
        for user in ("app", "unknown", "also unknown"):
            assert not await hashing.login("a", b"wrong", user)
    assert hashing.started == [b"right", b"wrong", b"wrong", b"wrong"]


@scenario
async def test_clients_with_the_old_password_cost_one_hash_after_a_rotation(hashing):
    hashing.permits.release(1000)
    assert [await hashing.login("a", each) for each in (b"right", b"new")] == [True, False]
    hashing.hashes["app"] = PasswordHash(b"salt", b"new")
    outdated = [hashing.login("a", b"right") for _ in range(400)]
    assert await hashing.login("a", b"new")
    assert not any(await asyncio.gather(*outdated))
    assert len(hashing.started) == 4


@scenario
async def test_the_oldest_result_is_evicted(hashing, monkeypatch):
    monkeypatch.setattr(authentication, "MAX_RESULTS", 2)
    hashing.permits.release(10)
    for password in (b"1", b"2", b"3", b"2", b"1"):
        await hashing.login("a", password)
    assert hashing.started == [b"1", b"2", b"3", b"1"]


@scenario
async def test_abandoned_hashes_still_delay_every_login(hashing):
    hashing.permits.release()
    assert await hashing.login("a", b"right")
    abandoned = [hashing.login(host, b"guess") for host in "abcd"]
    await until(lambda: len(hashing.started) == 1 + authentication.MAX_HASHES)
    for task in abandoned:
        task.cancel()
    waiting = hashing.login("e", b"right")
    assert not (await asyncio.wait([waiting], timeout=0.02))[0]
    hashing.permits.release(authentication.MAX_HASHES)
    assert await waiting
    assert len(hashing.started) == 1 + authentication.MAX_HASHES


@scenario
async def test_one_host_cannot_crowd_out_the_others(hashing, monkeypatch):
    monkeypatch.setattr(authentication, "MAX_LOGINS_PER_HOST", 5)
    monkeypatch.setattr(authentication, "MAX_LOGINS", 6)
    admitted = [hashing.login("a", b"guess") for _ in range(5)]
    with pytest.raises(EtcdError, match="too many requests"):
        await hashing.login("a", b"guess")
    admitted.append(hashing.login("b", b"right"))
    with pytest.raises(EtcdError, match="too many requests"):
        await hashing.login("c", b"right")
    await until(lambda: len(hashing.started) == 2)
    assert sorted(hashing.started) == [b"guess", b"right"]
    hashing.permits.release(6)
    assert await asyncio.gather(*admitted) == [False] * 5 + [True]
    assert await hashing.login("a", b"right")


@scenario
async def test_a_hash_that_finishes_before_it_is_awaited_is_cached_for_the_next_login(hashing, monkeypatch):
    def run_at_once(executor, function, *arguments):
        future = asyncio.Future()
        future.set_result(function(*arguments))
        return future

    monkeypatch.setattr(asyncio.get_running_loop(), "run_in_executor", run_at_once)
    hashing.permits.release(3)
    assert all(await asyncio.gather(*(hashing.login("a", b"right") for _ in range(3))))
    assert hashing.started == [b"right"]
