"""Which thread or task owns which acquisition of a shared lock object.

Callers queue up here before they contend in the cluster, and keep their slot until they release, even if they lose the
lock. So a `Lock` object has one acquisition at a time, and a helper thread cannot fence with the next holder's.

There is no mutex, because signal handlers may call in at any point: each change is a single list operation.
"""

from __future__ import annotations

import asyncio
import os
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from weakref import ref

from zraft.client.waiting import TASKS
from zraft.recipes.adapters import caller
from zraft.recipes.locks.acquisition import POLL_SECONDS, UNLIMITED, Acquisition
from zraft.recipes.waiting import Deadline

_in_context: ContextVar[tuple[ref[Ticket], ...]] = ContextVar("zraft_tickets", default=())
"""The tickets of this context, which child tasks and `asyncio.to_thread` inherit."""


class Ticket:
    """An acquisition, and the thread or task that made it."""

    def __init__(self, acquisition: Acquisition) -> None:
        self.acquisition = acquisition
        self.owner = caller()
        self.thread = threading.current_thread()
        self.pid = os.getpid()
        self.admitted = acquisition._client.waiting.signal()
        self.is_withdrawn = False

    @property
    def owner_has_ended(self) -> bool:
        if isinstance(self.owner, asyncio.Future):
            return self.owner.done()
        try:
            return not self.thread.is_alive()
        except (AssertionError, RuntimeError):  # how `threading` reports the end of a thread that it did not start
            return True

    @property
    def is_in_context(self) -> bool:
        return ref(self) in _in_context.get()

    def add_to_context(self) -> None:
        others = (each for each in _in_context.get() if each() not in (None, self))
        _in_context.set((*others, ref(self)))


class Tickets:
    """The tickets on one object in order of arrival, of which the first `capacity` may contend in the cluster."""

    def __init__(self, capacity: int) -> None:
        self._in_block: list[object] = []  # the threads and tasks that are inside a `with` block of the object
        self._capacity = capacity
        self._queue: list[Ticket] = []

    def __reduce__(self) -> tuple[type[Tickets], tuple[int]]:
        """Tickets stay with their process, so an unpickled lock is not held."""
        return Tickets, (self._capacity,)

    def admitted(self) -> list[Ticket]:
        return self._queue[: self._capacity]

    def holding(self) -> list[Ticket]:
        return [ticket for ticket in self.admitted() if ticket.acquisition.token]

    def related_to(self, new: Ticket) -> list[Ticket]:
        """Return the held tickets that may belong to the caller who made `new`."""
        if self._capacity > 1 and new.acquisition._client.waiting is TASKS:
            return self._held_in_context()  # avoids a scan: thousands of tasks may hold one reader
        return self.holding()

    def _held_in_context(self) -> list[Ticket]:
        tickets = (each() for each in reversed(_in_context.get()))
        return [
            ticket for ticket in tickets if ticket is not None and ticket.acquisition.token and ticket in self._queue
        ]

    async def admit(self, ticket: Ticket, deadline: Deadline) -> bool:
        """Queue `ticket` and wait for a slot. Returns whether it got one in time; `remove` it in either case."""
        self._queue.append(ticket)
        while ticket not in self.admitted():
            if deadline.expired or ticket.is_withdrawn:
                return False
            await ticket.admitted.wait(min(POLL_SECONDS, deadline.remaining))
        if self._capacity > 1:
            ticket.add_to_context()
        return True

    def remove(self, ticket: Ticket) -> bool:
        """Pass the slot of `ticket` on. Returns False if another thread has already done that."""
        try:
            self._queue.remove(ticket)
        except ValueError:
            return False
        if self._capacity < UNLIMITED:
            for other in self.admitted():
                if not other.acquisition.key and other.pid == os.getpid():
                    other.admitted.set()
        return True

    def withdraw_waiters(self) -> list[Ticket]:
        """Mark all tickets as withdrawn and return them, unless the caller means to release a holder's ticket."""
        tickets = [ticket for ticket in self._queue.copy() if ticket.pid == os.getpid()]
        if self.holding() or self.caller_is_in_block:
            return []
        for ticket in tickets:  # all before any is removed, which admits the next one
            ticket.is_withdrawn = True
            ticket.acquisition._abandon()
            ticket.admitted.set()
        return tickets

    def of_caller(self) -> list[Ticket]:
        """Return the tickets to which a call from the current thread or task can refer, the best match first.

        That is the caller's own ticket, or else one that it has inherited through its context. A caller with neither,
        such as a pool thread that works for a holder, gets the tickets of all holders, lost ones first.
        """
        me, inherited = caller(), self._held_in_context()
        if inherited and inherited[0].owner is me:
            return inherited[:1]
        holding = self.holding()
        own = [ticket for ticket in holding if ticket.owner is me]
        if own or me in self._in_block:  # if its ticket was released for it, it must not use the next holder's
            return own[:1]
        if inherited:
            return inherited[:1]
        if len(holding) == 1 and holding[0].owner_has_ended:
            holding[0].add_to_context()  # see `_is_left_to_caller`
        return sorted(holding, key=self._preference)

    def to_release(self) -> list[Ticket]:
        """Return `of_caller`, with the tickets last that a `with` block is going to release."""
        return sorted(self.of_caller(), key=lambda ticket: ticket.owner in self._in_block)

    @property
    def caller_is_in_block(self) -> bool:
        return caller() in self._in_block

    def _preference(self, ticket: Ticket) -> tuple[bool, ...]:
        return not ticket.acquisition.lost, ticket.owner in self._in_block, not ticket.owner_has_ended

    def superseded_by(self, new: Ticket) -> list[Ticket]:
        """Return the tickets that nobody will release: those of a parent process, and lost ones that `new` renews."""
        if any(ticket.pid != new.pid for ticket in self._queue[:1]):
            return [ticket for ticket in self._queue if ticket.pid != new.pid]
        own = (
            ticket for ticket in self.related_to(new) if ticket.owner is new.owner or self._is_left_to_caller(ticket)
        )
        return [ticket for ticket in own if ticket.acquisition.lost]

    def _is_left_to_caller(self, ticket: Ticket) -> bool:
        # Before Python 3.12, `asyncio.wait_for(lock.acquire())` acquires in a task that ends at once, while the real
        # holder carries on. That holder is recognized by having used the ticket.
        is_task = ticket.owner is not ticket.thread
        return ticket.owner_has_ended and ticket.owner not in self._in_block and (ticket.is_in_context or not is_task)

    def enter_block(self) -> None:
        self._in_block.append(caller())

    @contextmanager
    def leaving_block(self) -> Iterator[None]:
        """Wrap the release at the end of a block, which a framework may run in another thread than its start."""
        owner = next((ticket.owner for ticket in self.of_caller() if ticket.owner in self._in_block), caller())
        try:
            yield
        finally:
            with suppress(ValueError):
                self._in_block.remove(owner)
