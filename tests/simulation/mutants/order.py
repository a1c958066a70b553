"""Deliberate bugs in the order of one client's writes.

An ordered session repairs any reordering on the way to the log, so a mutant that reorders there also opens unordered
sessions. The reference state machine agrees with those, which leaves the detection to the pipelined client.
"""

from typing import Any

from tests.simulation.mutants.decorators import instead_of, mutant
from zraft.client.core import core
from zraft.client.core.calls.call import Call
from zraft.client.core.calls.outbox import RequestOutbox
from zraft.client.core.calls.session import ClientSession
from zraft.client.core.request_types import OPEN_UNORDERED_SESSION
from zraft.flow.batching import Batcher
from zraft.messages import RequestRow
from zraft.protocol.kinds import RequestKind
from zraft.statemachine.machine import StateMachine
from zraft.statemachine.sessions import Session


@mutant("groups-writes-by-kind", "writes-in-order")
def _groups_writes_by_kind(patch: Any) -> None:
    """Plain writes and transactions leave the frontend in separate groups."""

    def add(self: Batcher, kind: RequestKind, row: RequestRow) -> None:
        self.waiting[kind].append(row)

    patch(core, "OPEN_SESSION", OPEN_UNORDERED_SESSION)
    patch(Batcher, "add", add)


@mutant("overtakes-a-rejected-write", "writes-in-order")
def _overtakes_a_rejected_write(patch: Any) -> None:
    """A write is accepted after a node has rejected an earlier one, which the client retries whenever it learns so."""

    def retry(self: RequestOutbox, call: Call, session: ClientSession) -> None:
        self.ready.append(call)

    patch(core, "OPEN_SESSION", OPEN_UNORDERED_SESSION)
    patch(RequestOutbox, "_retry", retry)


@mutant("overtakes-a-deferred-transaction", "writes-in-order")
@instead_of(StateMachine, "_execute_once")
def _overtakes_a_deferred_transaction(
    original: Any, self: StateMachine, session: Session, number: int, max_new: int, *rest: Any
) -> Any:
    """A transaction that exceeds its entry's budget leaves no gap, so later writes do not wait for its retry."""
    result = original(self, session, number, max_new, *rest)
    if result is None and max_new:
        session._missing = max(session._missing, number + 1)
    return result


@mutant("overtakes-an-ended-session", "writes-in-order")
@instead_of(RequestOutbox, "end_session")
def _overtakes_an_ended_session(original: Any, self: RequestOutbox, session: ClientSession) -> None:
    """Numbers writes in a new session while earlier ones may still return from the ended one."""
    original(self, session)
    self._ended_sessions.clear()
