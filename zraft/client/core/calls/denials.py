"""Holds the calls whose credentials a node no longer accepts, while the runner looks for other credentials.

A denied attempt had no effect, and sessions belong to the name of the credentials, not to their key. So the call can be
retried on a new connection, and a write is still applied once. `zraft.client.io.rotation` does the I/O.
"""

from collections.abc import Callable
from math import inf

from zraft.client.core.calls.call import Call, DeniedCall
from zraft.client.core.calls.outbox import RequestOutbox
from zraft.client.core.calls.pending import Calls
from zraft.client.core.routing.link import Link
from zraft.client.core.routing.route import Route
from zraft.protocol.wire.clients import ResponseStatus

LAST_MOMENT_SECONDS = 0.1
"""A held call fails this long before its deadline, so that it raises `PermissionDenied` instead of timing out."""


class Denials:
    """The denied calls of one client, which are stored on their links to keep those open.

    Attributes:
        due_at: When the runner must check the credentials, and then call `reconnect` or `fail`. It stays inf if they
            cannot change, and then no call is held.
    """

    def __init__(self, route: Route, calls: Calls, outbox: RequestOutbox, reconnect: Callable[[Link], bool]) -> None:
        self.due_at = inf
        self._route = route
        self._calls = calls
        self._outbox = outbox
        self._reconnect = reconnect

    def hold(self, call: Call, link: Link, text: str, current: bool, now: float) -> None:
        """Take over a denied call. `current` is false if it has already been retried."""
        if current:
            link.denied.append(DeniedCall(call, text, now))
            self.due_at = now

    def endpoints(self) -> list[str]:
        """Return the endpoints for which calls are held."""
        return [link.endpoint for link in self._route.links.values() if link.denied]

    def reconnect(self, endpoint: str) -> bool:
        """Close the connection and retry its calls. Return False instead if one of them could not be retried."""
        link = self._route.links.get(endpoint)
        if link is None or not self._reconnect(link):
            return False
        self._release(link)
        self._route.on_writable(link)  # the trial connection takes over
        return True

    def retry_forwarded(self, patience_seconds: float, now: float) -> None:
        """While requests are forwarded, retry on the same connection the calls whose patience is over."""
        for link in self._route.links.values():
            if self._route.is_forwarding and link.denied and now >= link.denied[0].at + patience_seconds:
                self._release(link)

    def _release(self, link: Link) -> None:
        denied, link.denied = link.denied, []
        for call, _, _ in reversed(denied):
            if call.pinned:
                call.link = link
            self._outbox.put_back(call)

    def fail(self, endpoint: str, patience_seconds: float, now: float) -> None:
        """Fail the calls that are about to time out, or all if the first was denied `patience_seconds` ago."""
        link = self._route.links[endpoint]
        denied, link.denied = link.denied, []
        is_over = any(now >= each.at + patience_seconds for each in denied)
        for each in denied:
            if each.call.done:
                continue
            if is_over or each.call.deadline <= now + LAST_MOMENT_SECONDS:
                self._calls.reject(each.call, each.text, endpoint, ResponseStatus.FORBIDDEN)
            else:
                link.denied.append(each)
        if is_over:
            self._route.hang_up_idle()  # so that later calls do not wait again

    def clear(self) -> None:
        """Release the calls for the leader without retrying or failing them, because the caller takes them over."""
        for link in self._route.links.values():
            link.denied = [each for each in link.denied if each.call.pinned]
