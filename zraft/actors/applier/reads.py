"""Queues reads until the state machine has applied their read index."""

from __future__ import annotations

from collections import deque

from zraft.bus.actor import Context
from zraft.messages import ReadAt
from zraft.statemachine.machine import StateMachine
from zraft.wire import ReplyStatus

MAX_RESPONSE_BYTES = 4 * 1024 * 1024
"""The response size limit per batch. Responses are sent before any more are computed."""

_OK = int(ReplyStatus.OK)
_IN_TERM = int(ReplyStatus.IN_TERM)


class Reads:
    """The queue of pending reads. Responses are appended to `replies` in the format of `messages.Replies`."""

    def __init__(self, context: Context, replies: list[tuple[int, int, bytes]]) -> None:
        self.context = context
        self.replies = replies
        # (read index, token, query, condition, log time): see `messages.ReadAt`.
        self.waiting: deque[tuple[int, int, bytes, bytes, int]] = deque()
        self.answer_bytes = 0  # in this batch
        self.has_more = False  # some reads are ready but did not fit in this batch

    def add(self, message: ReadAt, machine: StateMachine | None) -> None:
        """Queue reads. Those without a read index use the current state; `machine` is None while a snapshot loads."""
        index, reads, condition, time_ms = message
        if index:
            self.waiting.extend((index, *read, condition, time_ms) for read in reads)
        elif machine is not None and machine.last_applied:
            # Require index 1, because the state may be replaced by one that is empty until its snapshot is loaded.
            self.waiting.extendleft((1, *read, condition, time_ms) for read in reads)
        else:
            self.replies += [(token, int(ReplyStatus.BUSY), b"") for token, _ in reads]

    def answer(self, machine: StateMachine) -> None:
        """Serve the reads whose index has been applied, in arrival order."""
        waiting = self.waiting
        self.has_more = False
        while waiting and waiting[0][0] <= machine.last_applied:
            if self.answer_bytes > MAX_RESPONSE_BYTES or not self.context.has_credit("frontend"):
                self.has_more = True
                return
            _, token, query, condition, time_ms = waiting.popleft()
            result = machine.query(query, time_ms)
            self.context.report_progress()
            self.answer_bytes += len(result)
            self.replies.append((token, _IN_TERM, condition + result) if condition else (token, _OK, result))

    def forget(self) -> None:
        """Drop all reads after consensus has restarted. The frontend responds to them."""
        self.waiting.clear()
        self.has_more = False
