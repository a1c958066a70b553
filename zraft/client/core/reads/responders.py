"""Remembers which nodes have served the client's requests, and their terms, so that a stale read can be attributed.

An endpoint does not identify a node, because a load balancer may choose another one for each connection. The frontend
id in every response frame does.
"""

from zraft.protocol.kinds import RequestKind

MAX_RESPONDERS = 64
"""Every restart of a frontend adds one, so those that have been unused for the longest are dropped."""


class Responder:
    """One incarnation of a node's frontend."""

    term: int = 0  # in its latest response to TERM, and so a lower bound
    mark: int = 0  # the latest mark when it last completed a call that was neither pinned nor spread
    stream_kind = RequestKind.FEED  # or STREAM, once it has rejected that as a node of 0.16.0


class Responders:
    def __init__(self) -> None:
        self.mark = 0
        self._by_id: dict[int, Responder] = {}

    def of(self, frontend_id: int) -> Responder:
        responder = self._by_id.get(frontend_id)
        if responder is None:
            if len(self._by_id) >= MAX_RESPONDERS:
                del self._by_id[min(self._by_id, key=lambda each: self._by_id[each].mark)]
            responder = self._by_id[frontend_id] = Responder()
        return responder

    def new_mark(self) -> int:
        """Return a value that stands for the present moment in `since`."""
        self.mark += 1
        return self.mark

    def since(self, mark: int) -> list[Responder]:
        """Return those that may have served a call that was submitted after `mark`, and has completed."""
        return [each for each in self._by_id.values() if each.mark >= mark]
