"""Invalid arguments of locks, elections and parties are rejected before any request is sent."""

from datetime import timedelta
from math import nan

import pytest

from zraft import AsyncClient, Client, InvalidRequest, recipes
from zraft.recipes import Election, Lock, Party, ReadWriteLock, Semaphore

ENDPOINT = "tcp://127.0.0.1:1"


@pytest.fixture
def closed():
    """A client whose every request raises `Closed`."""
    with Client(ENDPOINT) as client:
        return client


@pytest.mark.parametrize("name", ["Lock", "Semaphore", "ReadWriteLock", "Election", "Party"])
def test_the_wrong_kind_of_client(closed, name):
    arguments = ("a", 2) if name == "Semaphore" else ("a",)
    with pytest.raises(TypeError, match=f"use Async{name} with an AsyncClient"):
        getattr(recipes, name)(AsyncClient(ENDPOINT), *arguments)
    with pytest.raises(TypeError, match=f"use {name} with a Client"):
        getattr(recipes, f"Async{name}")(closed, *arguments)
    with pytest.raises(TypeError, match="Client, not str"):
        getattr(recipes, name)(ENDPOINT, *arguments)


@pytest.mark.parametrize(
    ("call", "error", "message"),
    [
        (lambda client: Lock(client, "a", ttl="10"), InvalidRequest, "a: ttl .*number"),
        (lambda client: ReadWriteLock(client, "a", ttl=timedelta(0)), InvalidRequest, "a: .*lease .*from 1"),
        (lambda client: Lock(client, "a" * 4096), InvalidRequest, "name .*at most"),
        (lambda client: Lock(client, "a", on_lost=AsyncClient.close), TypeError, "regular function"),
        (lambda client: Lock(client, "a").acquire(nan), InvalidRequest, "a: timeout .*number"),
        (lambda client: Lock(client, "a").acquire(timeout=-1), InvalidRequest, "-1 is ambiguous"),
        (lambda client: Lock(client, "a", timeout=-1), InvalidRequest, "-1 is ambiguous"),
        (lambda client: Election(client, "a").campaign(timeout=-1), InvalidRequest, "-1 is ambiguous"),
        (lambda client: Election(client, "a").run(lambda: (yield)), TypeError, "a generator would run"),
        (lambda client: Lock(client, "a").acquire(1, blocking=False), InvalidRequest, "not both"),
        (lambda client: Lock(client, "\x1b[2J\u202e").release(), InvalidRequest, r"^\\x1b\[2J\\u202e: there is"),
        (lambda client: Semaphore(client, "a", "3"), TypeError, "must be an int"),
        (lambda client: Semaphore(client, "a", 2.5), InvalidRequest, "whole number"),
        (lambda client: Semaphore(client, "a", nan), InvalidRequest, "whole number"),
        (lambda client: Election(client, "a").campaign(5), TypeError, "value"),
        (lambda client: Election(client, "a").run(None), TypeError, "requires a function"),
        (lambda client: Election(client, "a").run(AsyncClient.close), TypeError, "use AsyncElection"),
        (lambda client: Party(client, "a").join(bytes(1536 * 1024 + 1)), InvalidRequest, "value"),
    ],
)
def test_invalid_arguments(closed, call, error, message):
    with pytest.raises(error, match=message):
        call(closed)
