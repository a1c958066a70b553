"""What happens to pending calls when another cluster replaces the one that they were made for.

A call is retried in the new cluster only if it certainly had no effect in the old one, because the new one may have
been restored from a backup that includes this effect. A call that is harmless to repeat without a session, such as a
read, is always retried.
"""

from math import inf

from zraft.client.core.calls.call import Call
from zraft.client.core.calls.outbox import RequestOutbox
from zraft.client.core.calls.pending import Calls
from zraft.client.core.request_types import CLOSE_SESSION, Request
from zraft.protocol.limits import MAX_SIGNED
from zraft.protocol.txn_schema import Field, Operator
from zraft.protocol.wire.clients import cluster_text

REJECTION_SECONDS = 2.0
"""How long to wait for the new cluster's rejection of a request in flight, which proves that it had no effect. If it
is later, as behind a transfer, the outcome is reported as unknown, which is always true."""


class CarryOver:
    """Holds calls until their outcome in the old cluster is known. `tick` must be called by `due_at`."""

    def __init__(self, calls: Calls, outbox: RequestOutbox) -> None:
        self.waiting: list[Call] = []
        self.due_at = inf
        self._calls = calls
        self._outbox = outbox
        self._reason = ""

    def begin(self, pending: list[Call], cluster_id: int, now: float) -> None:
        """Take over the calls that were pending when the client switched to this cluster."""
        self._reason = f"the cluster was replaced by cluster {cluster_text(cluster_id)}"
        self.waiting = pending
        self.due_at = now + REJECTION_SECONDS
        for call in pending:
            if call.link is not None:
                call.link.presume_lost(call)  # no retransmission, but the response still counts
        self.tick(now)

    def tick(self, now: float) -> None:
        """Retry or fail each call for which no further response is expected."""
        calls, self.waiting = self.waiting, []
        for call in calls:
            if call.done:
                continue
            if call.request is CLOSE_SESSION:
                self._calls.give_up(call, self._reason)
            elif not call.may_be_applied or (call.session is None and call.request.repeatable):
                call.start_over()
                self._outbox.add(call)
            elif now < self.due_at and call.awaits_rejections():
                self.waiting.append(call)
            else:
                self._calls.give_up(call, self._reason)
        if not self.waiting:
            self.due_at = inf


def with_void_fences(request: Request, only_lost: bool = False) -> Request:
    """Return the request with fencing tokens that match no key. The client has lost its locks with the old cluster, but
    a restored backup keeps their keys until their TTL ends."""
    positions = [fence.position for fence in request.fences if not only_lost or fence.is_lost()]
    if not positions:
        return request
    comparisons, *branches = request.arguments
    never = (int(Field.CREATE_REVISION), int(Operator.EQUAL), MAX_SIGNED)
    void = tuple((*each[:2], *never) if at in positions else each for at, each in enumerate(comparisons))
    return request._replace(arguments=(void, *branches))
