"""Errors escape the names of recipes, because they are printed to terminals."""

import pytest

from zraft import AsyncClient, InvalidRequest
from zraft.recipes import AsyncMirror, Counter, Election, Lock, Party, ReadWriteLock, Semaphore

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
