"""An integer that many programs update atomically."""

from __future__ import annotations

from operator import index
from typing import SupportsIndex

from zraft.client.aio import AsyncClient
from zraft.client.contention import Backoff, Turn
from zraft.client.requests import Data, checked_key
from zraft.client.sync import Client
from zraft.client.txn import get, increment, key, put
from zraft.client.writes import Fence
from zraft.errors import InvalidRequest
from zraft.protocol.integers import is_signed_64, parse_integer
from zraft.protocol.levels import LEVEL_4
from zraft.protocol.rejections import Reason, reason_of
from zraft.recipes.adapters import awaited, check_client, sync_method


class _Counter:
    def __init__(self, client: Client | AsyncClient, name: Data) -> None:
        self._client = awaited(client)
        self._key = checked_key(name)
        self._last_seen: bytes | None = None  # by a compare-and-swap; saves a round trip while nobody else counts

    async def _add(self, amount: int = 1, *, fence: Fence | None = None) -> int:
        """Add to the counter atomically.

        Args:
            amount: An integer, which may be negative.
            fence: A lock, election or queue item that must still be held.

        Returns:
            The new value.

        Raises:
            InvalidRequest: `amount` or the stored value is not an integer.
            LockLost: `fence` is no longer held; nothing was added.
            Unavailable: The request timed out; nothing was added.
            OutcomeUnknown: The request timed out and may have been applied.
        """
        if not isinstance(amount, SupportsIndex):
            raise InvalidRequest(f"add: amount must be an integer, not {type(amount).__name__}")
        amount = index(amount)
        if self._may_increment(amount):
            try:
                # An increment keeps a lease, but a counter must not expire, at any feature level.
                is_permanent = key(self._key).lease == 0
                result = await self._client.txn([is_permanent], [increment(self._key, amount)], fence=fence)
                if result.succeeded:
                    return int(result.results[0])
            except InvalidRequest as error:
                if reason_of(error) is Reason.NO_INCREMENT:
                    self._client.level.note_below(LEVEL_4)
                elif reason_of(error) is not Reason.NOT_AN_INTEGER:
                    raise
        return await self._compare_and_swap(amount, fence)

    def _may_increment(self, amount: int) -> bool:
        """Whether an increment is worth trying. A wrong guess costs a request, but does not change the result."""
        is_supported = self._client.level.may_have(LEVEL_4)
        return is_supported and is_signed_64(amount) and parse_integer(self._last_seen) is not None

    async def _compare_and_swap(self, amount: int, fence: Fence | None) -> int:
        counter = key(self._key)
        backoff = Backoff(self._client.waiting)
        with Turn(self._client.turns) as turn:
            while True:
                await turn.wait(("counter", self._key))
                started, expected = self._client.waiting.now(), self._last_seen
                total = self._parse(expected) + amount
                unchanged = counter.version == 0 if expected is None else counter.value == expected
                result = await self._client.txn(
                    [unchanged], then=[put(self._key, b"%d" % total)], otherwise=[get(self._key)], fence=fence
                )
                if result.succeeded:
                    self._last_seen = b"%d" % total
                    return total
                (stored,) = result.results
                self._parse(stored)  # a cached invalid value would keep failing after the key is repaired
                self._last_seen = stored
                await backoff.after_conflict(started)

    async def _value(self) -> int:
        """Read the counter.

        Returns:
            The current value; 0 if the key does not exist.

        Raises:
            InvalidRequest: The stored value is not an integer.
            Unavailable: The request timed out.
        """
        return self._parse(await self._client.get(self._key))

    def _parse(self, stored: bytes | None) -> int:
        if not stored:
            return 0
        try:
            return int(stored)
        except ValueError:
            name = self._key.decode(errors="replace")
            raise InvalidRequest(f"counter {name!r} holds {stored[:40]!r}: set it to an integer or delete it") from None


class Counter(_Counter):
    """A shared integer: ``Counter(client, "invoices").add()`` returns each number once.

    An addition is one `Client.increment`. For integers that an increment does not accept, it is a compare-and-swap,
    which is much slower when many clients compete.

    Args:
        client: The client to use.
        name: The key that stores the value as decimal text.

    Raises:
        TypeError: `client` is not a `Client`.
    """

    def __init__(self, client: Client, name: Data) -> None:
        check_client(self, client, Client)
        super().__init__(client, name)

    add = sync_method(_Counter._add)
    value = sync_method(_Counter._value)


class AsyncCounter(_Counter):
    """`Counter` for `AsyncClient`."""

    def __init__(self, client: AsyncClient, name: Data) -> None:
        check_client(self, client, AsyncClient)
        super().__init__(client, name)

    add = _Counter._add
    value = _Counter._value
