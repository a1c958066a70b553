"""The bounds on password hashing."""

import asyncio
from functools import wraps
from threading import Semaphore

import pytest

from tests.unit.etcd.raw_client import until
from zraft.auth.passwords import PasswordHash
from zraft.etcd import logins
from zraft.etcd.accounts import Account
from zraft.etcd.errors import EtcdError
from zraft.net.curve import ClientSecurity, new_pair


class Hashing:
    """Logins whose hashes each wait for a permit. `started` lists their passwords."""

    def __init__(self):
        self.started, self.permits = [], Semaphore(0)
        self.logins = logins.Logins()
        self.account = Account("app", ClientSecurity(new_pair(), ""), PasswordHash(b"salt", b"right"))

    def scrypt(self, password, salt):
        self.started.append(password)
        assert self.permits.acquire(timeout=30)
        return password

    def login(self, host, password, is_known=True):
        return asyncio.create_task(self.logins.check(host, self.account if is_known else None, password))


@pytest.fixture
def hashing(monkeypatch):
    hashing = Hashing()
    monkeypatch.setattr("zraft.auth.passwords._scrypt", hashing.scrypt)
    return hashing


def scenario(test):
    @wraps(test)
    def run(hashing, **fixtures):
        asyncio.run(test(hashing, **fixtures))
        assert (hashing.logins._total, hashing.logins._pending, hashing.logins._turns) == (0, {}, {})

    return run


@scenario
async def test_only_a_repeated_correct_password_skips_the_hash(hashing):
    hashing.permits.release(10)
    for _ in range(2):
        assert await hashing.login("a", b"right")
        assert not await hashing.login("a", b"wrong")
        assert not await hashing.login("a", b"unknown", is_known=False)
    assert hashing.started == [b"right", b"wrong", b"unknown", b"wrong", b"unknown"]


@scenario
async def test_abandoned_hashes_still_delay_every_login(hashing):
    hashing.permits.release()
    assert await hashing.login("a", b"right")
    abandoned = [hashing.login(host, b"guess") for host in "abcd"]
    await until(lambda: len(hashing.started) == 1 + logins.MAX_HASHES)
    for task in abandoned:
        task.cancel()
    waiting = hashing.login("e", b"right")
    assert not (await asyncio.wait([waiting], timeout=0.02))[0]
    hashing.permits.release(logins.MAX_HASHES)
    assert await waiting
    assert len(hashing.started) == 1 + logins.MAX_HASHES


@scenario
async def test_one_host_cannot_crowd_out_the_others(hashing, monkeypatch):
    monkeypatch.setattr(logins, "MAX_LOGINS_PER_HOST", 5)
    monkeypatch.setattr(logins, "MAX_LOGINS", 6)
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
