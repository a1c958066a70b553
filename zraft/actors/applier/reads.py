"""Reads that wait until the state machine has applied the entries that they must see."""

from __future__ import annotations

from collections import deque

from zraft.bus.actor import Context
from zraft.messages import ReadAt
from zraft.statemachine.machine import StateMachine
from zraft.wire import ReplyStatus

MAX_ANSWER_BYTES = 4 * 1024 * 1024
"""Of the answers in one batch. They are sent before more are computed."""

_OK = int(ReplyStatus.OK)
_IN_TERM = int(ReplyStatus.IN_TERM)


class Reads:
    """`replies`: to which the answers are added, as in `messages.Replies`."""

    def __init__(self, context: Context, replies: list[tuple[int, int, bytes]]) -> None:
        self.context = context
        self.replies = replies
        # (read index, token, query, condition, log time): see `messages.ReadAt`.
        self.waiting: deque[tuple[int, int, bytes, bytes, int]] = deque()
        self.answer_bytes = 0  # in this batch
        self.has_more = False  # some could be answered, but this batch has no room for them

    def add(self, message: ReadAt, machine: StateMachine | None) -> None:
        """Take over reads. Those without an index are answered from the present state; None: there is none."""
        index, reads, condition, time_ms = message
        if index:
            self.waiting.extend((index, *read, condition, time_ms) for read in reads)
        elif machine is not None and machine.last_applied:
            # From entry 1 on, because this state may be replaced, and the next one is empty until it is loaded.
            self.waiting.extendleft((1, *read, condition, time_ms) for read in reads)
        else:
            self.replies += [(token, int(ReplyStatus.BUSY), b"") for token, _ in reads]

    def answer(self, machine: StateMachine) -> None:
        """Answer the reads whose index is applied, in the order in which they came."""
        waiting = self.waiting
        self.has_more = False
        while waiting and waiting[0][0] <= machine.last_applied:
            if self.answer_bytes > MAX_ANSWER_BYTES or not self.context.has_credit("frontend"):
                self.has_more = True
                return
            _, token, query, condition, time_ms = waiting.popleft()
            result = machine.query(query, time_ms)
            self.context.report_progress()
            self.answer_bytes += len(result)
            self.replies.append((token, _IN_TERM, condition + result) if condition else (token, _OK, result))

    def forget(self) -> None:
        """Drop all reads: their consensus was restarted, and the frontend answers them."""
        self.waiting.clear()
        self.has_more = False
