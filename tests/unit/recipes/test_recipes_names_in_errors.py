"""Errors name the recipe and its call. They escape the name, because they are printed to terminals."""

import asyncio
from unittest.mock import Mock

import pytest

from tests.patience import impatient
from zraft import AsyncClient, Client, InvalidRequest, OutcomeUnknown, Unavailable
from zraft.recipes import AsyncMirror, AsyncQueue, Counter, Election, Lock, Party, Queue, ReadWriteLock, Semaphore
from zraft.recipes.queue.delivery import Delivery

NAME = "\x1b[2J\n\u202e"


@pytest.mark.slow
@pytest.mark.parametrize(
    "fail",
    [
        lambda client: Lock(client, NAME).release(),
        lambda client: ReadWriteLock(client, NAME, ttl=0),
        lambda client: Semaphore(client, NAME, 0),
        lambda client: Election(client, NAME).proclaim(""),
        lambda client: Party(client, NAME).leave(),
        lambda client: Counter(client, NAME).value(),
        lambda client: AsyncMirror(AsyncClient(client._endpoints), NAME).snapshot(),
    ],
)
def test_control_characters_are_escaped(client, fail):
    client.set(NAME, NAME)
    with pytest.raises(InvalidRequest) as raised:
        fail(client)
    assert r"\x1b[2J\n\u202e" in str(raised.value)
    assert str(raised.value).isprintable()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("recipe", "call", "arguments"),
    [
        (Queue, "put", {"value": "x"}),
        (Queue, "put", {"value": "x", "delay": 7}),
        (Queue, "take", {"timeout": 0}),
        (Queue, "cancel", {"id": "0000000000000001-0123abcd"}),
        (Queue, "find", {"id": "0000000000000001-0123abcd"}),
        (Queue, "result", {"id": "0000000000000001-0123abcd", "timeout": 0}),
        (Queue, "size", {}),
        (Queue, "counts", {}),
        (Counter, "add", {}),
        (Counter, "value", {}),
        (Lock, "acquire", {"timeout": 0}),
        (Lock, "locked", {}),
        (Lock, "holders", {}),
        (Election, "campaign", {"timeout": 0}),
        (Election, "leader", {}),
        (Party, "join", {"timeout": 0}),
        (Party, "members", {}),
    ],
)
def test_a_timeout_is_reported_as_the_recipes_call(node, recipe, call, arguments):
    node.stop()
    with (
        Client([node.endpoint]) as client,
        impatient(client, 0.03),
        pytest.raises((Unavailable, OutcomeUnknown), match=rf"^{call} on 'mail\\n': "),
    ):
        getattr(recipe(client, "mail\n"), call)(**arguments)


@pytest.mark.parametrize("call", ["done", "give_back"])
def test_an_item_is_named_by_its_id(client, monkeypatch, call):
    queue = Queue(client, "mail")
    job = queue.put("x")
    item = queue.take()
    for method in ("acknowledge", "fail"):
        monkeypatch.setattr(Delivery, method, Mock(side_effect=OutcomeUnknown("txn: timed out: no leader")))
    with pytest.raises(OutcomeUnknown, match=f"^{call} on '{job}': timed out: no leader$"):
        getattr(item, call)()


def test_a_timeout_of_an_asynchronous_put_names_it_too(node):
    async def put():
        async with AsyncClient([node.endpoint], 0.07) as client:
            await AsyncQueue(client, "mail").put("x")

    node.stop()
    with pytest.raises((Unavailable, OutcomeUnknown), match=r"^put on 'mail': "):
        asyncio.run(put())
