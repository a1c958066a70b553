"""Asks the nodes to report when they lead, while the client's route to the leader is in doubt or indirect.

A frozen leader keeps its connections open, and a ping takes longer to time out than the others take to elect a
successor. A shorter timeout would mistake every slow link for a failure. So once a ping is late, the client leaves a
request with each other node, and moves when one of them responds that it leads. This costs the leader nothing, so it
does not wait for a ping that is delayed because the leader is busy.

A leader can also be replaced without knowing it, and still respond to pings. So a client does the same once a call has
waited for half a second, or has timed out. So does a client whose requests are forwarded, to return to a direct
connection as soon as one works.
"""

from math import inf

from zraft.client.core.routing.link import SILENT_AFTER_PING_SECONDS, Link
from zraft.client.core.routing.route import Route

LATE_PING_SECONDS = 0.05  # a leader that is merely slow to commit responds sooner, which spares the connections
ASK_EVERY_SECONDS = 1.0  # a node forgets the request if it restarts or the connection is lost


class LeaderProbe:
    """Decides which links get the request, and when."""

    def __init__(self, route: Route) -> None:
        self._route = route
        self._ask_at = 0.0
        self._unreached: list[Link] = []
        self.connected: list[Link] = []
        """The links that could not take the request before, and are due now."""

    def due_at(self) -> float:
        """Return when `take_due` must be called. Forwarding sets no timer, because an idle client needs no route."""
        target = self._route.target
        if target.ping_sent_at is not None and target.has_calls():
            return max(self._ask_at, target.ping_sent_at + LATE_PING_SECONDS)
        if target.pending or target.watches:
            return max(self._ask_at, target.expects_frame_at() + SILENT_AFTER_PING_SECONDS)
        return inf

    def take_due(self, now: float) -> list[Link]:
        """Return the links to ask now."""
        route = self._route
        links, self.connected = self.connected, []
        # Without traffic, the forwarded calls would not gain from another route.
        has_reason = route.target.is_suspect or (route.is_forwarding and route.target.has_calls())
        if now >= (self._ask_at if has_reason else self.due_at()):
            self._ask_at, self._unreached = now + ASK_EVERY_SECONDS, []
            route.target.is_suspect = False
            links = [link for link in route.known_links() if link is not route.target]
            if route.is_forwarding:
                links.append(route.target)  # if it leads itself, forwarding can end
        return [link for link in links if route.links.get(link.endpoint) is link]

    def is_same_node(self, link: Link, now: float) -> bool:
        """Return whether `link` is a second address of a target that responds. Moving would only resend its calls."""
        target = self._route.target
        is_silent = target.ping_sent_at is not None and now >= target.ping_sent_at + LATE_PING_SECONDS
        return link is not target and link.responder is target.responder and not is_silent

    def on_send_failed(self, link: Link) -> None:
        self._unreached.append(link)

    def on_writable(self, link: Link) -> None:
        """Ask again, because the first send to a node only starts to connect."""
        if link in self._unreached:
            self._unreached.remove(link)
            self.connected.append(link)
