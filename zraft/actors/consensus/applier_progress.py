"""Relays the applier's progress to the Raft core."""

from __future__ import annotations

from zraft.bus.actor import Context
from zraft.messages import Applied, ReadSnapshot, Recover, RestoreSnapshot
from zraft.raft import Raft

BARRIER = ""
"""The `reader` of a snapshot read that is for no follower (see `check_response`)."""


class ApplierProgress:
    """Queries the applier's last applied index after either actor restarts or a snapshot replaces the state.

    The Raft core sends the applier no entries until it has received the result (`is_known`).
    """

    def __init__(self, context: Context) -> None:
        self.context = context
        self.unanswered = 0  # outstanding requests to the applier's current incarnation
        self.answer: Applied | None = None  # the response to the last request, until it is delivered
        self.is_known = False

    def ask(self, message: Recover | RestoreSnapshot) -> None:
        """Query the applier. Earlier responses are discarded, because using them would apply entries twice."""
        self.is_known = False
        self.answer = None
        self.unanswered += 1
        self.context.send("applier", message)

    def ask_new_applier(self) -> None:
        """Query a restarted applier. Requests to its previous incarnation are lost."""
        self.unanswered = 0
        self.ask(Recover())

    def on_applied(self, message: Applied, raft: Raft | None) -> None:
        """Handle a response or an unsolicited progress report from the applier."""
        self.unanswered -= message.responds_to
        if not message.responds_to:
            if raft is not None and self.is_known:
                raft.on_applied(message.last_applied, message.trimmable, message.lease_ends_ms, message.snapshot_index)
        elif not self.unanswered:
            self.answer = message
            if raft is not None and not raft.output.restore:  # a pending restore makes this response stale
                self.check_answer(raft)

    def check_answer(self, raft: Raft) -> None:
        """Deliver the applier's response, unless it has applied entries beyond the commit index.

        In that case the applier has loaded a snapshot whose SnapshotSaved message is still in transit, or lost. A dummy
        read from snapshot_writer serves as a barrier: its response arrives after any such message.
        """
        if self.answer is not None and self.answer.last_applied > raft.commit_index:
            self.context.send("snapshot_writer", ReadSnapshot(BARRIER, 0, 0, 1))
        else:
            self.deliver(raft)

    def deliver(self, raft: Raft) -> None:
        """Let the Raft core resume from the applier's last applied index."""
        answer, self.answer = self.answer, None
        if answer is not None:
            self.is_known = True
            raft.on_applier_restarted(answer.last_applied, answer.time_ms, answer.lease_ends_ms)
