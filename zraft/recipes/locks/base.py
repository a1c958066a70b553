"""The base of locks, semaphores, elections and parties: an object through which callers line up for a name."""

from __future__ import annotations

import inspect
import os
from collections.abc import Callable
from math import inf
from typing import TypeVar
from weakref import WeakKeyDictionary

from zraft.client.aio import AsyncClient
from zraft.client.durations import Duration, timeout_seconds
from zraft.client.leases import REVOKE_SECONDS, Loss, checked_ttl
from zraft.client.requests import Data, checked_key, checked_value
from zraft.client.sync import Client
from zraft.client.txn import Comparison
from zraft.errors import Closed, InvalidRequest
from zraft.protocol.limits import MAX_KEY_BYTES
from zraft.recipes.adapters import awaited, check_client, sync_method
from zraft.recipes.locks.acquisition import READER, UNLIMITED, WRITER, Acquisition, Terms
from zraft.recipes.locks.contenders import read_contenders
from zraft.recipes.locks.holders import Holder, read_line
from zraft.recipes.locks.tickets import Ticket, Tickets
from zraft.recipes.naming import naming
from zraft.recipes.waiting import Deadline

MAX_NAME_BYTES = MAX_KEY_BYTES - len("/7fffffffffffffff")

Blocking = TypeVar("Blocking", bound="BlockingLockBase")
Awaited = TypeVar("Awaited", bound="AsyncLockBase")


class LockBase:
    """The state of an object that threads or tasks may share. Its properties describe the caller's acquisition."""

    _client_type: type[Client] | type[AsyncClient] = Client
    _limit = 1
    _is_exclusive = True  # whether a holder that acquires the name through a second object could wait for itself
    _contending: WeakKeyDictionary[Client | AsyncClient, set[tuple[bytes, int, object]]] = WeakKeyDictionary()

    def __init__(
        self,
        client: Client | AsyncClient,
        name: Data,
        *,
        ttl: Duration = 10.0,
        on_lost: Callable[[], object] | None = None,
    ) -> None:
        """Create the object without contacting the cluster.

        Args:
            client: A `Client` or, for the classes whose names start with `Async`, an `AsyncClient`.
            name: The name that all contenders use. Their keys are stored under `name/`.
            ttl: How long a contender keeps its place after it crashes or loses contact. At least one second.
            on_lost: Called when a holder loses its turn: in a new thread for a `Client`, otherwise in the event loop.

        Raises:
            TypeError: `client`, `name` or `on_lost` is of the wrong kind.
            InvalidRequest: `name` is too long, or `ttl` is invalid.
        """
        check_client(self, client, self._client_type)
        self._name = checked_key(name)
        self._client = awaited(client)
        self._full_name = self._client.prefix + self._name
        if len(self._full_name) > MAX_NAME_BYTES:
            limit = MAX_NAME_BYTES - len(self._client.prefix)
            raise InvalidRequest(f"{type(self).__name__}: the name must be at most {limit} bytes long")
        self._title = repr(self._name.decode(errors="replace"))[1:-1]  # escaped, because errors reach terminals
        if on_lost is not None and (not callable(on_lost) or inspect.iscoroutinefunction(on_lost)):
            raise TypeError(f"{self._title}: on_lost must be a regular function, not {on_lost!r}")
        self._terms = Terms(self._name, checked_ttl(ttl, self._title), self._limit)
        self._on_lost = on_lost
        self._tickets = Tickets(1)
        self._root = self._client.root  # a proxy may stand for another client later

    @property
    def _callers(self) -> set[tuple[bytes, int, object]]:
        """The name, process and owner of each contender of the client. As an attribute, it would prevent pickling."""
        return self._contending.setdefault(self._root, set())

    def _share(self, limit: int = 1, *, is_reader: bool = False) -> None:
        """Allow several holders."""
        self._terms = self._terms._replace(limit=limit, is_reader=is_reader)
        self._tickets = Tickets(UNLIMITED if is_reader else limit)

    @property
    def acquisition(self) -> Acquisition:
        """The caller's acquisition, to pass to work that may outlive it.

        Raises:
            InvalidRequest: The object is not held, or it has several holders and the caller is none of them.
        """
        tickets = self._tickets.of_caller()
        if not tickets:
            raise InvalidRequest(f"{self._title} is not held by this object")
        if len(tickets) > 1:
            raise InvalidRequest(f"{self._title} has several holders: pass the holder's `acquisition` to this thread")
        return tickets[0].acquisition

    @property
    def held(self) -> Comparison:
        """A comparison for transactions that is true only while the caller is a holder.

        Raises:
            InvalidRequest: The caller has no `acquisition`.
        """
        return self.acquisition.held

    @property
    def key(self) -> bytes:
        """The key of the holder or waiter, or `b""` if there is none."""
        return next((ticket.acquisition.key for ticket in self._tickets.of_caller() or self._tickets.admitted()), b"")

    @property
    def token(self) -> int:
        """The fencing token, which is greater than that of every earlier holder, or 0 if the object is not held."""
        return next((ticket.acquisition.token for ticket in self._tickets.of_caller()), 0)

    @property
    def lost(self) -> bool:
        """Whether the holder's key or lease is gone, or may be, so that another contender may have taken over."""
        return self.lost_reason is not None

    @property
    def lost_reason(self) -> str | None:
        """Why `lost` is true, such as "its lease could not be renewed in time"; otherwise None."""
        # A block that polls `lost` must also stop if another thread, such as that of `on_lost`, has released for it.
        without_ticket = Loss.RELEASED.value if self._tickets.caller_is_in_block else None
        return next((ticket.acquisition.lost_reason for ticket in self._tickets.of_caller()), without_ticket)

    @property
    def valid_until(self) -> float:
        """The `time.monotonic()` value before which the lease cannot expire, or `-inf` if it is not held."""
        return next((ticket.acquisition.valid_until for ticket in self._tickets.of_caller()), -inf)

    async def _acquire(self, timeout: Duration | None = None, *, blocking: bool = True) -> bool:
        """Wait for the lock. Waiters are served in order of arrival.

        Args:
            timeout: The longest wait; zero or less means no wait. None waits indefinitely, through any outage.
                As in `threading`, `acquire(True)` waits indefinitely and `acquire(False)` does not wait.
            blocking: If false, acquire the lock only if it is free.

        Returns:
            Whether the lock was acquired.

        Raises:
            InvalidRequest: The caller already holds the lock, or an argument is invalid.
            Unavailable, OutcomeUnknown: The cluster did not respond within `timeout`, or the client was closed.
        """
        return await self._enter("acquire", READER if self._terms.is_reader else WRITER, timeout, blocking)

    async def _locked(self) -> bool:
        """Ask the cluster whether the lock is taken, by this or any other program.

        Returns:
            Whether a new caller would have to wait. For a semaphore that means that no permit is free, and for a reader
            that a writer holds the lock or waits for it. This can change at any time, so it cannot replace `acquire`.

        Raises:
            Unavailable: The cluster did not respond in time.
        """
        terms = self._terms
        with naming("locked", self._name):
            if terms.is_reader:
                line = await read_line(self._client, self._name, 1)
                return line.readers < line.total
            return (await read_contenders(self._client, self._name, 1)).total >= terms.limit

    async def _holders(self) -> list[Holder]:
        """Return the holders of this name in all programs, oldest first. Waiters are not included.

        Raises:
            Unavailable: The cluster did not respond in time.
        """
        with naming("holders", self._name):
            line = await read_line(self._client, self._name, self._terms.limit)
        return list(map(line.describe, line.contenders[: line.count_holders(self._terms.limit)]))

    async def _enter(self, call: str, value: Data, timeout: Duration | None, blocking: bool = True) -> bool:
        deadline = self._deadline(timeout, blocking)
        acquisition = Acquisition(self._client, self._terms, checked_value(value))
        ticket = Ticket(acquisition)
        for superseded in self._tickets.superseded_by(ticket):
            await self._end(superseded, REVOKE_SECONDS)
        self._check_reentry(ticket)
        is_acquired = False
        try:
            self._callers.add((self._full_name, ticket.pid, ticket.owner))
            if await self._tickets.admit(ticket, deadline):
                with naming(call, self._name):
                    is_acquired = await acquisition._acquire(deadline, self._loss_handler(acquisition))
            if ticket.is_withdrawn:
                raise Closed(f"{self._title}: the campaign was ended by resign()")
            return is_acquired
        finally:
            if not is_acquired:
                await self._end(ticket, REVOKE_SECONDS)

    def _deadline(self, timeout: Duration | None, blocking: bool) -> Deadline:
        if not blocking:
            if timeout is not None:
                raise InvalidRequest(f"{self._title}: pass either a timeout or blocking=False, not both")
            return Deadline(0)
        return Deadline(None if timeout is True else timeout_seconds(timeout, f"{self._title}: timeout"))

    def _check_reentry(self, new: Ticket) -> None:
        is_reentry = self._is_exclusive and (self._full_name, new.pid, new.owner) in self._callers
        blocks_thread = self._client_type is Client  # then no other task of this thread could release meanwhile
        for ticket in self._tickets.related_to(new):
            is_reentry |= ticket.thread is new.thread if blocks_thread else ticket.owner is new.owner
        if is_reentry:
            who = "thread" if blocks_thread else "task"
            raise InvalidRequest(f"{self._title} is already held by this {who}; acquiring it again would deadlock")

    def _loss_handler(self, acquisition: Acquisition) -> Callable[[], object] | None:
        return self._on_lost

    async def _leave(self) -> None:
        """Release the caller's acquisition. A thread or task that has none releases the current holder's.

        This also succeeds after a loss or during an outage, in which case the key is deleted in the background.

        Raises:
            InvalidRequest: There is nothing to release.
        """
        for ticket in self._tickets.to_release():
            if await self._end(ticket):
                return
        # Shutdown code may release while another thread is still waiting for its turn.
        if self._tickets.holding() or not self._tickets.admitted():
            raise InvalidRequest(f"{self._title}: there is nothing to release")

    async def _end(self, ticket: Ticket, timeout: float | None = None) -> bool:
        """Release `ticket`. Returns False if another thread has already done that."""
        ticket.acquisition._abandon()
        self._callers.discard((self._full_name, ticket.pid, ticket.owner))
        if not self._tickets.remove(ticket):
            return False
        if ticket.pid == os.getpid():  # after a fork, the key stays with the parent
            await ticket.acquisition._release(timeout)
        return True


class BlockingLockBase(LockBase):
    """The lock interface for `Client`."""

    acquire = sync_method(LockBase._acquire)
    release = sync_method(LockBase._leave)
    locked = sync_method(LockBase._locked)
    holders = sync_method(LockBase._holders)

    def __enter__(self: Blocking) -> Blocking:
        self.acquire()
        self._tickets.enter_block()
        return self

    def __exit__(self, *_: object) -> None:
        with self._tickets.leaving_block():
            self.release()


class AsyncLockBase(LockBase):
    """The lock interface for `AsyncClient`."""

    _client_type = AsyncClient

    acquire = LockBase._acquire
    release = LockBase._leave
    locked = LockBase._locked
    holders = LockBase._holders

    async def __aenter__(self: Awaited) -> Awaited:
        await self.acquire()
        self._tickets.enter_block()
        return self

    async def __aexit__(self, *_: object) -> None:
        with self._tickets.leaving_block():
            await self.release()
