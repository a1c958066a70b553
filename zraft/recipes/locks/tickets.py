"""Which thread or task owns which acquisition of a shared lock object.

Callers queue up here before they contend in the cluster, and keep their slot until they release, even if they lose the
lock. So a `Lock` object has one acquisition at a time, and a helper thread cannot fence with the next holder's.

These rules are exact. A ticket belongs to the thread or task that acquired it, whose calls refer to its newest ticket.
The end of a block (`with` or `run`) releases that block's ticket, in whichever thread it happens. If that ticket is
gone, it releases the one that the block has acquired since, or else nothing.

These are guesses, which remain because released programs rely on them:

- A caller that has no ticket and no open block acts for a holder: the one whose context it has inherited, or else any.
- Whoever acquires again after a loss has finished with the lost ticket (`superseded_by`).
- An `__exit__` that is called directly in another thread, as by an `ExitStack`, ends the likeliest block (`closeness`).

Add no further guess. Suppose that A acquires, loses the lock and acquires again, and B then releases. If B assists A,
the new turn must end. If B is a job that A started in the lost turn, the new one must stay. The calls are the same, so
any rule that repairs one program breaks the other. One object for each job is unambiguous, so a warning advises that.

There is no mutex, because signal handlers may call in at any point: each change is one operation on a list or dict.
Never search or iterate a shared list in place: that skips an item if another thread removes an earlier one.
"""

from __future__ import annotations

import asyncio
import inspect
import logging
import os
import threading
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from contextvars import ContextVar
from weakref import WeakSet, ref

from zraft.client.leases import Loss
from zraft.client.waiting import TASKS
from zraft.recipes.adapters import caller
from zraft.recipes.locks.acquisition import POLL_SECONDS, UNLIMITED, Acquisition
from zraft.recipes.waiting import Deadline

log = logging.getLogger("zraft.client")

_in_context: ContextVar[tuple[ref[Ticket], ...]] = ContextVar("zraft_tickets", default=())
"""The tickets of this context, which child tasks and `asyncio.to_thread` inherit."""

_ending: ContextVar[Block | None] = ContextVar("zraft_ending_block", default=None)
"""The block that is calling `release` or `resign`. It cannot be an argument, because subclasses override those."""


def _current_generator() -> int:
    """Return an id of the innermost generator that the caller is running, or 0.

    Only a `with` statement in a generator can end in another thread or task than it began, as in a FastAPI dependency.
    `__exit__` is not told which statement it ends, but it runs in the same generator as `__enter__`.
    """
    me, frame = caller(), inspect.currentframe()
    outermost = getattr(me.get_coro(), "cr_frame", None) if isinstance(me, asyncio.Task) else None
    while frame is not None and frame is not outermost:
        code = frame.f_code
        if code.co_flags & (inspect.CO_GENERATOR | inspect.CO_ASYNC_GENERATOR) and code.co_name != "<genexpr>":
            return id(frame)  # not the frame, whose variables could keep an abandoned generator from being closed
        frame = frame.f_back
    return 0


class Ticket:
    """An acquisition, and the thread or task that made it."""

    def __init__(self, acquisition: Acquisition) -> None:
        self.acquisition = acquisition
        self.owner = caller()
        self.thread = threading.current_thread()
        self.generator = _current_generator()
        self.block: Block | None = None
        self.pid = os.getpid()
        self.admitted = acquisition._client.waiting.signal()
        self.is_withdrawn = False
        self.replaces_lost = False
        self._until_warning: Deadline | None = None

    def warn_if_forgotten(self) -> None:
        """Note that this ticket keeps a caller waiting. If it is lost, and no block will release it, only the user can.

        Admitting the caller would be wrong, because the old holder may still be working.
        """
        if self.block is None and self.acquisition.lost:
            terms = self.acquisition._terms
            self._until_warning = self._until_warning or Deadline(terms.ttl)
            if self._until_warning.expired:
                self._until_warning = Deadline()
                advice = "call release() or resign() before you acquire it or campaign again"
                log.warning("%r was lost, but still blocks its object: %s", terms.name.decode(errors="replace"), advice)

    @property
    def is_handed_over(self) -> bool:
        """Whether a release by the caller would look like that of a job to which the owner has left this ticket."""
        if self.owner is caller() or self.block is not None or self.acquisition.lost:
            return False
        # A task that has ended may be that of `asyncio.wait_for(lock.acquire())`.
        return self.replaces_lost or self.owner is self.thread or not self.owner_has_ended

    @property
    def waiter(self) -> object:
        """Who can do nothing else while this ticket waits: a `Client` stops the whole thread, with all its tasks."""
        return self.owner if self.acquisition._client.waiting is TASKS else self.thread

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


class Block:
    """A `with` block or `run` that has begun. `ticket` is None if it was released even before that."""

    def __init__(self, ticket: Ticket | None) -> None:
        self.ticket = ticket
        self.owner = caller()
        self.generator = _current_generator()
        self.releases_in: Tickets | None = None  # set only meanwhile, because callbacks keep copies of `_ending`
        self.has_exited = self.held_to_the_end = False  # only for `Tickets.own_exit`

    def has_acquired_again(self, ticket: Ticket) -> bool:
        is_own = ticket.owner in (self.owner, caller()) or ticket.generator == self.generator != 0
        is_later = self.ticket is None or ticket.acquisition.token > self.ticket.acquisition.token
        return is_own and is_later and ticket.block is None

    def closeness(self) -> tuple[bool, ...]:
        """How likely the caller is to mean this block. In doubt, it is safest to end one that holds nothing."""
        is_inherited = self.ticket is not None and self.ticket.is_in_context
        return is_inherited, self.owner is caller(), not self.generator, not self.ticket or self.ticket.acquisition.lost


class Tickets:
    """The tickets on one object in order of arrival, of which the first `capacity` may contend in the cluster."""

    def __init__(self, capacity: int) -> None:
        self._capacity = capacity
        self._queue: list[Ticket] = []
        self._queued: set[Ticket] = set()  # the same tickets, for lookups that are atomic and need no copy
        self._blocks: list[Block] = []
        self._entering: list[object] = []  # the threads and tasks within `own_enter`
        self._own_entries: list[Block] = []  # one for each `own_enter` whose `own_exit` has not begun
        self._owners: WeakSet[object] = WeakSet()  # all threads and tasks that have ever had a ticket
        self._losses: dict[object, str | None] = {}  # why each one's last block lost its turn, or None if it did not
        self.was_handed_over = self.has_dropped_lost = self.has_warned = False  # only for the warning

    def __reduce__(self) -> tuple[type[Tickets], tuple[int]]:
        """Tickets stay with their process, so an unpickled lock is not held."""
        return Tickets, (self._capacity,)

    def admitted(self) -> list[Ticket]:
        return self._queue[: self._capacity]

    def holding(self) -> list[Ticket]:
        return [ticket for ticket in self.admitted() if ticket.acquisition.token]

    def of_waiter(self, new: Ticket) -> list[Ticket]:
        """Return the held tickets that their owner could not release while `new` waits, if they are in its way."""
        own = (ticket for ticket in self._related_to(new) if ticket.waiter is new.waiter)
        return [ticket for ticket in own if not ticket.acquisition.lost or len(self._queue) >= self._capacity]

    def _related_to(self, new: Ticket) -> list[Ticket]:
        """Return the held tickets that may belong to the caller who made `new`."""
        if self._capacity > 1 and new.acquisition._client.waiting is TASKS:
            return self._held_in_context()  # avoids a scan: thousands of tasks may hold one reader
        return self.holding()

    def _held_in_context(self) -> list[Ticket]:
        tickets = (each() for each in reversed(_in_context.get()))
        return [
            ticket for ticket in tickets if ticket is not None and ticket.acquisition.token and ticket in self._queued
        ]

    async def admit(self, ticket: Ticket, deadline: Deadline) -> bool:
        """Queue `ticket` and wait for a slot. Returns whether it got one in time; `remove` it in either case."""
        self._losses.clear()
        self._owners.add(ticket.owner)
        self._queued.add(ticket)
        self._queue.append(ticket)
        while ticket not in (admitted := self.admitted()):
            if ticket in self._queue[self._capacity : self._capacity + 1]:  # one caller is enough to check them all
                for each in admitted:
                    each.warn_if_forgotten()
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
        finally:
            self._queued.discard(ticket)  # even if a signal handler raises in between
        if (block := ticket.block) is not None and block.has_exited:
            _remove(self._blocks, block)
        if self._capacity < UNLIMITED:
            for other in self.admitted():
                if not other.acquisition.key and other.pid == os.getpid():
                    other.admitted.set()
        return True

    def withdraw_waiters(self) -> list[Ticket]:
        """Mark all tickets as withdrawn and return them, unless the caller means to release a holder's ticket."""
        tickets = [ticket for ticket in self._queue.copy() if ticket.pid == os.getpid()]
        if self.holding() or self._caller_is_in_block:
            return []
        for ticket in tickets:  # all before any is removed, which admits the next one
            ticket.is_withdrawn = True
            ticket.acquisition._abandon()
            ticket.admitted.set()
        return tickets

    def of_caller(self) -> list[Ticket]:
        """Return the ticket to which a call refers or, if that may be any holder's, all of them, lost ones first."""
        return self._own()[:1] or self._of_others()

    def to_release(self) -> list[Ticket]:
        """Return the tickets of which the caller may release one, with those last that a block is going to release."""
        return sorted(self._own() or self._of_others(), key=lambda ticket: ticket.block is not None)

    def lost_reason(self) -> str | None:
        """Return why the caller has lost its turn or, if it has had none, why the holder has."""
        if own := self._own():
            return own[0].acquisition.lost_reason
        if self._caller_is_in_block:  # it must also stop if another thread, such as that of `on_lost`, has released
            block = self._newest_block()
            if block is not None and block.ticket is not None and block.held_to_the_end:
                return block.ticket.acquisition._real_loss
            return Loss.RELEASED.value
        me, losses = caller(), self._losses.copy()
        if losses.get(me) or (me in losses and self._capacity > 1):
            return losses[me]
        if self._queue or self._capacity > 1 or me in self._owners:
            return next((ticket.acquisition.lost_reason for ticket in self._of_others()), None)
        return next(reversed(losses.values()), None)  # as for a task that has awaited the one that called `run`

    def forget_losses(self) -> None:
        if not self._caller_is_in_block:
            self._losses.clear()

    def _own(self) -> list[Ticket]:
        """Return the held tickets of the running block, or else of the caller, or else of its context, newest first."""
        if (block := self._ending_block) is not None:
            return [block.ticket] if block.ticket is not None and block.ticket in self._queued else []
        generator = _current_generator()
        is_in_block = generator and any(block.generator == generator for block in self._blocks.copy())
        if is_in_block and (own := [ticket for ticket in reversed(self.holding()) if ticket.generator == generator]):
            return own
        me, inherited = caller(), self._held_in_context()
        candidates = inherited if inherited and inherited[0].owner is me else reversed(self.holding())
        own = [ticket for ticket in candidates if ticket.owner is me]
        return own if own or self._caller_is_in_block else inherited

    def _of_others(self) -> list[Ticket]:
        holding = [] if self._caller_is_in_block else self.holding()
        if len(holding) == 1 and holding[0].owner_has_ended:
            holding[0].add_to_context()  # see `_is_left_to_caller`
        return sorted(holding, key=lambda ticket: (not ticket.acquisition.lost, not ticket.owner_has_ended))

    @property
    def _ending_block(self) -> Block | None:
        block = _ending.get()
        return block if block is not None and block.releases_in is self else None

    @property
    def _caller_is_in_block(self) -> bool:
        return self._ending_block is not None or caller() in [block.owner for block in self._blocks.copy()]

    def superseded_by(self, new: Ticket) -> list[Ticket]:
        """Return the tickets that nobody will release: those of a parent process, and lost ones that `new` renews."""
        if any(ticket.pid != new.pid for ticket in self._queue[:1]):
            return [ticket for ticket in self._queue.copy() if ticket.pid != new.pid]
        return [each for each in self._related_to(new) if self._is_left_to_caller(each, new) and each.acquisition.lost]

    def _is_left_to_caller(self, ticket: Ticket, new: Ticket) -> bool:
        if ticket.block is not None:  # its thread may belong to a pool, and work for another request by now
            return (ticket.owner is new.owner and ticket.is_in_context) or ticket.generator == new.generator != 0
        # Before Python 3.12, `asyncio.wait_for(lock.acquire())` acquires in a task that ends at once, while the real
        # holder carries on. That holder is recognized by having used the ticket.
        is_task = ticket.owner is not ticket.thread
        return ticket.owner is new.owner or (ticket.owner_has_ended and (ticket.is_in_context or not is_task))

    def own_outside_blocks(self) -> list[Ticket]:
        return [ticket for ticket in self._own() if ticket.owner is caller() and ticket.block is None]

    def enter_block(self) -> None:
        block = Block(next((ticket for ticket in self._own() if ticket.owner is caller()), None))
        if block.ticket is not None and block.ticket.block is None:  # a subclass may be reentrant
            block.ticket.block = block
            block.ticket.add_to_context()
        self._blocks.append(block)

    def leaving_block(self) -> AbstractContextManager[None]:
        """Wrap the release at the end of a block, so that it refers to the block's ticket."""
        block = self._take(self._blocks)  # not within `_releasing`, which is a generator itself
        return self._releasing(block or Block(next(iter(self.to_release()), None)))

    @contextmanager
    def _releasing(self, block: Block) -> Iterator[None]:
        outer = _ending.get()
        self._update_ticket(block)
        try:
            block.releases_in = self
            _ending.set(block)
            yield
        finally:
            block.releases_in = None
            _ending.set(outer)
            self._finish(block)

    def own_enter(self) -> AbstractContextManager[object]:
        """Wrap the `__enter__` that belongs to `own_exit`. It need not open a block, as in a reentrant subclass."""
        placeholder, earlier = Block(None), self._newest_block()

        def entered(error_type: object, *_: object) -> None:
            self._entering.remove(placeholder.owner)
            if error_type is None:
                block = self._newest_block()
                self._own_entries.append(placeholder if block is None or block is earlier else block)

        self._entering.append(placeholder.owner)
        stack = ExitStack()  # `contextmanager` assigns to the override's exception, which may be a frozen dataclass
        stack.push(entered)
        return stack

    def own_exit(self) -> AbstractContextManager[object]:
        """Wrap a subclass's `__exit__`, so that its block ends even if the inherited method is never called.

        The block stays open meanwhile, so the override's calls refer to the same ticket as those in the block. If it
        still holds that afterwards, it stays until the release, because the inherited method may yet run elsewhere.
        """
        stack = ExitStack()
        # An `__enter__` that calls it to clean up has no entry yet, and must not take that of another holder.
        if caller() not in self._entering.copy() and (block := self._take(self._own_entries)) is not None:
            if block in self._blocks.copy():  # a placeholder must not mark a ticket, which `to_release` would avoid
                self._update_ticket(block)
            block.held_to_the_end = block.ticket in self._queued
            stack.callback(self._exited, block)
        return stack

    def _exited(self, block: Block) -> None:
        block.has_exited = True
        is_holding = block.ticket is not None and block.ticket.block is block and block.ticket in self._queued
        if not is_holding and _remove(self._blocks, block):
            self._finish(block)

    def _update_ticket(self, block: Block) -> None:
        if block.ticket in self._queued:
            return
        if ticket := next(filter(block.has_acquired_again, self.holding()), None):
            block.ticket, ticket.block = ticket, block

    def _finish(self, block: Block) -> None:
        if (ticket := block.ticket) is not None:
            self._losses[caller()] = ticket.acquisition._real_loss
            if ticket.block is block:
                ticket.block = None

    def _newest_block(self) -> Block | None:
        me = caller()
        return next((block for block in self._blocks[::-1] if block.owner is me), None)

    def _take(self, blocks: list[Block]) -> Block | None:
        """Remove and return the block that the caller is ending."""
        while (block := self._block_to_end(blocks[::-1])) is not None:
            if _remove(blocks, block):
                return block
        return None

    def _block_to_end(self, newest_first: list[Block]) -> Block | None:
        me, generator = caller(), _current_generator()
        for block in newest_first:
            if block.generator == generator and (generator or block.owner is me):
                return block
        # `__exit__` was not called by a `with` statement, and `__enter__` perhaps not at all.
        if not newest_first or (self.own_outside_blocks() and not self._caller_is_in_block):
            return None
        return max(reversed(newest_first), key=Block.closeness)


def _remove(blocks: list[Block], block: Block) -> bool:
    """Remove `block`. Returns False if that has already happened, as in another thread."""
    try:
        blocks.remove(block)
    except ValueError:
        return False
    return True
