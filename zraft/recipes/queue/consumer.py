"""What a queue and a group of queues have in common: `take`, `work`, and the calls that end them."""

import logging
from collections.abc import Awaitable, Callable, Sequence
from contextlib import nullcontext
from typing import overload

from zraft.client.durations import Duration, timeout_seconds, to_seconds
from zraft.client.leases import checked_ttl
from zraft.client.reprs import named_repr
from zraft.client.waiting import finish
from zraft.errors import Closed, InvalidRequest
from zraft.recipes.adapters import public
from zraft.recipes.naming import naming
from zraft.recipes.pickling import Unpicklable
from zraft.recipes.queue.consumer_methods import AsyncConsumerMethods, ConsumerMethods
from zraft.recipes.queue.delivery import Delivery, Source
from zraft.recipes.queue.intake import Intake
from zraft.recipes.queue.isolation import processes
from zraft.recipes.queue.item import AsyncItem, Item
from zraft.recipes.queue.rotation import Rotation
from zraft.recipes.queue.runners import Tasks, Threads
from zraft.recipes.queue.search import Search
from zraft.recipes.queue.work import Work
from zraft.recipes.supervision.runners import Handler, check_handler
from zraft.recipes.supervision.signals import listening
from zraft.recipes.waiting import Deadline

log = logging.getLogger("zraft.recipes.queue")


class _Consumer[ItemT: Item | AsyncItem]:
    _item_type: Callable[[Delivery], ItemT]

    def __init__(self, sources: Sequence[Source], search: Search | Rotation) -> None:
        self._unpicklable = Unpicklable(self)
        self._client = sources[0].client
        self._sources, self._search = sources, search
        self._intake = Intake(sources, search)
        self._name = self._intake.title
        self._takes: list[Deadline] = []
        self._works: list[Work] = []
        self._is_stopped = False

    def __repr__(self) -> str:
        return named_repr(self, self._name)

    @public
    async def _close(self) -> None:
        """Release all jobs taken through this object, so that other workers get them immediately.

        Waiting calls of `take` raise `Closed`, and `work` stops without a grace period. Later calls work as before.
        """
        for work in self._works.copy():
            work.abort()
        for deadline in self._takes.copy():
            deadline.interrupt()
        await self._intake.close()

    @overload
    async def _take(self, timeout: None = None) -> ItemT: ...
    @overload
    async def _take(self, timeout: Duration) -> ItemT | None: ...
    @public
    async def _take(self, timeout: Duration | None = None) -> ItemT | None:
        """Claim the next available job.

        Args:
            timeout: The longest time to wait for one. None waits indefinitely, through any outage. 0 or less only
                checks for one.

        Returns:
            The job, or None on timeout.

        Raises:
            Unavailable, OutcomeUnknown: A request was still failing when `timeout` expired.
            Closed: The client was closed, or `close` ended the wait.
            InvalidRequest: The next key under `name/items/` is not a job, or the credentials do not cover `name/`.
        """
        deadline = Deadline(timeout_seconds(timeout))
        self._takes.append(deadline)
        try:
            with naming("take", self._name):
                while delivery := await self._intake.take(deadline):
                    await self._intake.start(delivery, deadline)
                    if not delivery.is_lost:
                        return self._item_type(delivery)
                    await self._intake.put_back(delivery, deadline)
                    deadline.raise_if_interrupted()
                    if deadline.expired:
                        break
        except Closed:
            if deadline.is_interrupted:
                raise Closed("take: the queue was closed during the wait") from None
            raise
        finally:
            self._takes.remove(deadline)
        return None

    async def _work(
        self,
        runner: Threads | Tasks,
        handler: Handler,
        concurrency: int,
        until_empty: bool,
        grace: Duration,
        handle_signals: bool,
        timeout: Duration | None,
        keep_results: Duration | None,
    ) -> None:
        check_handler(handler, runner)
        if type(concurrency) is not int or concurrency < 1:
            raise InvalidRequest(f"concurrency must be a positive integer, not {concurrency!r}")
        limit = timeout_seconds(timeout)
        if limit is not None and limit <= 0:
            raise InvalidRequest(f"timeout must be positive or None, not {timeout!r}")
        keep_seconds = None if keep_results is None else checked_ttl(keep_results, "keep_results")
        # Not the queue's intake, whose leases `close` revokes: that would use up the attempts of running jobs.
        intake = Intake([source._replace(keep_seconds=keep_seconds) for source in self._sources], self._search)
        work = Work(intake, runner, handler, concurrency, to_seconds(grace, "grace"), limit, until_empty)
        self._works.append(work)  # before the check, so that a concurrent `stop` is not missed
        try:
            if self._is_stopped:
                log.warning("queue %r: work takes no jobs, because stop() was called before it started", self._name)
                await self._client.waiting.sleep(0)  # tasks that were created with this one must see the stop too
            else:
                # An endless call would keep the process from exiting. The caller of another relies on an empty queue.
                heeds_signals = handle_signals or not until_empty
                with listening(work.on_signal, handle_signals) if heeds_signals else nullcontext():
                    await work.run()
        finally:
            self._works.remove(work)
            if not self._works:
                self._is_stopped = False

    def stop(self) -> None:
        """Make `work` take no more jobs, and return when the running ones have finished or its `grace` is over.

        This does not wait, and is safe in any thread, task or signal handler. If `work` has not started yet, its next
        call logs a warning and returns. Once all calls have returned, the object can work again.
        """
        self._is_stopped = True
        for work in self._works.copy():
            work.stop()


class Consumer(ConsumerMethods, _Consumer[Item]):
    _item_type = Item

    def work(
        self,
        handler: Callable[[Item], object],
        *,
        concurrency: int = 1,
        until_empty: bool = False,
        grace: Duration = 5.0,
        handle_signals: bool = False,
        timeout: Duration | None = None,
        isolate: bool = False,
        keep_results: Duration | None = None,
    ) -> None:
        """Call `handler(job)` for each job until `stop` is called, through any outage.

        A return acknowledges the job. An `Exception` or a `CancelledError` is logged, and the job is retried. Any other
        `BaseException` also stops the work, and is raised here. Each job gets its own copy of the current context.

        Args:
            handler: The function that does a job. It runs in a worker thread, or with `AsyncQueue` in a task.
            concurrency: The number of jobs that may run at once.
            until_empty: Also return once `size()` is 0, which includes delayed jobs and those of other workers.
            grace: How long running jobs may continue after a stop. Then they become `lost` and return to the
                queue without using up an attempt. Asynchronous handlers are canceled; blocking ones may run on.
            handle_signals: Stop on SIGTERM and SIGINT during this call. This requires the main thread. The signal also
                stops every other `work` in the process that runs without `until_empty`.
            timeout: The time limit for an attempt. Then it fails, the job becomes `lost`, and another starts. An
                asynchronous handler is canceled; a blocking one may run on. None means no limit.
            isolate: Run the handler in reusable child processes, one for each unit of `concurrency`. A timeout or
                the end of `grace` then kills it, and a crash or `sys.exit` fails only its job. The children import
                the handler, as with the "spawn" method of `multiprocessing`. Only for `Queue`, and not on Windows.
            keep_results: Store what the handler returns, atomically with the acknowledgment, for `result`. It must be
                bytes, `str` or None. It is kept for this time, at least one second, and up to a second or a sixteenth
                longer. A result that cannot be stored is logged, and its job is still acknowledged.

        Raises:
            TypeError: `handler` does not take a job, is a generator, or is `async def` for `Queue`. With `isolate`,
                also if it cannot be pickled. A call whose result shows that its code has not run fails its job.
            InvalidRequest: Another argument is invalid, or `take` would raise this.
            RuntimeError: Too many handlers have not returned after their `timeout`; restart the process. With
                `isolate`, a child process cannot load the handler: at the start, or later for five minutes.
            Closed: The client was closed.
        """
        runner = processes(handler, grace) if isolate else Threads()
        finish(self._work(runner, handler, concurrency, until_empty, grace, handle_signals, timeout, keep_results))


class AsyncConsumer(AsyncConsumerMethods, _Consumer[AsyncItem]):
    _item_type = AsyncItem

    async def work(
        self,
        handler: Callable[[AsyncItem], Awaitable[object]],
        *,
        concurrency: int = 1,
        until_empty: bool = False,
        grace: Duration = 5.0,
        handle_signals: bool = False,
        timeout: Duration | None = None,
        keep_results: Duration | None = None,
    ) -> None:
        """Like `Queue.work`, without `isolate`. Canceling this call stops it without a grace period.

        Args:
            handler, concurrency, until_empty, grace, handle_signals, timeout, keep_results: See `Queue.work`.
        """
        await self._work(Tasks(), handler, concurrency, until_empty, grace, handle_signals, timeout, keep_results)
