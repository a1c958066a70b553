"""A program with one mistake on each marked line, and none elsewhere. It is type-checked, and never run."""

from dataclasses import dataclass
from typing import Protocol

import zraft
from zraft import AsyncClient, Client, recipes, testing, txn


@dataclass
class Seats:
    @recipes.command
    def book(self, count: int) -> bool:
        return count > 0


class TextStore(Protocol):
    def get(self, key: str) -> str: ...


def names(client: Client, lock: recipes.Lock) -> None:
    zraft.Clinet()  # mistake: misspelled
    testing.Clutser()  # mistake: misspelled
    client.sett("k", "v")  # mistake: misspelled
    lock.unlock()  # mistake: it is release


def arguments(client: Client) -> None:
    Client(timeout="5s")  # mistake: not a duration
    client.set("k")  # mistake: no value
    client.delete("k", expected=client.get("k"))  # mistake: it may be None
    client.set("k", 5)  # mistake: not text or bytes
    client.set("k", "v", 5)  # mistake: options are keyword-only
    client.set("k", "v", expire=5)  # mistake: it is ttl
    client.set("k", "v", fence="lock")  # mistake: not a fence
    client.get_text("k", b"")  # mistake: the default is not text
    client.cas("k", "v")  # mistake: no new value
    client.increment("n", 1.5)  # mistake: not an integer
    client.add_member("n4")  # mistake: no endpoints
    client.compact_history("5")  # mistake: not a revision
    client.namespace("app/").set("k", None)  # mistake: not text or bytes
    client.txn([txn.put("k", "v")])  # mistake: not a comparison
    client.transact(lambda: 1)  # mistake: the function gets a transaction


def results(client: Client) -> TextStore:
    client.get("k").decode()  # mistake: it may be None
    client.get_text("k").upper()  # mistake: it may be None
    client.get_entry("k").json()  # mistake: it may be None
    len(client.set("k", "v"))  # mistake: it is a revision
    client.range("a/")[0].decode()  # mistake: it is an entry
    return client  # mistake: get returns bytes


def blocking_recipes(client: Client, queue: recipes.Queue, job: recipes.Item) -> None:
    recipes.Lock(client, "a").acquire(wait=True)  # mistake: it is blocking
    recipes.Lock(client, "a").release(True)  # mistake: it takes no argument
    recipes.Semaphore(client, "a")  # mistake: no limit
    recipes.ReadWriteLock(client, "a").reader().acquire("1")  # mistake: not a duration
    recipes.Election(client, "a").proclaim()  # mistake: no value
    recipes.Party(client, "a").join(5)  # mistake: not text or bytes
    recipes.Counter(client, "a").add("1")  # mistake: not an integer
    recipes.Mirror(client, "a/").wait_for("5")  # mistake: not a revision
    recipes.Replicated(client, "a", Seats).call.book("2")  # mistake: not an integer
    recipes.AsyncQueue(client, "a")  # mistake: it needs an AsyncClient
    queue.put({"a": 1})  # mistake: not text or bytes
    queue.take(1).done()  # mistake: it may be None
    queue.work(lambda: None)  # mistake: the handler gets a job
    job.give_back(5)  # mistake: the delay is keyword-only


async def asynchronous(client: AsyncClient, blocking: Client, lock: recipes.AsyncLock) -> None:
    await blocking.get("k")  # mistake: not awaitable
    await recipes.Lock(blocking, "a").acquire()  # mistake: not awaitable
    client.set("k", "v")  # mistake: not awaited
    lock.release()  # mistake: not awaited
    await client.set("k", 5)  # mistake: not text or bytes
    (await client.get("k")).decode()  # mistake: it may be None
    list(client.scan("a/"))  # mistake: it needs async for
    await lock.acquire(wait=True)  # mistake: it is blocking
    await recipes.AsyncCounter(client, "a").add("1")  # mistake: not an integer
    await recipes.AsyncQueue(client, "a").put()  # mistake: no value
    await recipes.AsyncReplicated(client, "a", Seats).call(Seats.book, "2")  # mistake: not an integer
    with lock:  # mistake: it needs async with
        pass


class TextClient(Client):
    def get(self, key: str) -> str:  # mistake: an incompatible override
        return key


class NamedLock(recipes.Lock):
    def release(self, name: str) -> None:  # mistake: an incompatible override
        pass
