"""A harness for the frontend, in which the test plays the clients and the other actors.

After each test, its clients are disconnected. The actor's dictionaries and counters must then be empty again, except
those that `KEPT` lists.
"""

from tests.unit.fake_bus import FakeContext, FakePort, run_batch
from tests.unit.leftovers import leftovers
from zraft.actors.frontend.actor import Frontend
from zraft.flow.tunnel import TIMEOUT_MS
from zraft.messages import Responses
from zraft.node.faults.state import parse_fault
from zraft.protocol.codec import ResultCode, encode_result
from zraft.protocol.kinds import KINDS
from zraft.protocol.wire.clients import ResponseStatus, pack_requests, unpack_responses

(WRITE, READ, STATUS, TRANSFER, CHAOS, PING, COMPACT, SNAPSHOT, MEMBERS, ENDPOINTS, READ_IN_TERM, TERM, WATCH,
 CLUSTER, COMMAND, READ_HERE, BACKUP_SAVED, STREAM) = map(KINDS.get, range(1, 19))  # fmt: skip
OK, NOT_LEADER, BUSY, UNKNOWN, INVALID, REFUSED, IN_TERM, OTHER_CLUSTER, FORBIDDEN, PARTIAL, *_ = ResponseStatus
REASONS = (
    "not_leader",
    "busy",
    "invalid",
    "refused",
    "other_cluster",
    "forbidden",
    "surplus_connection",
    "no_key",
    "overload",
)
ACTORS = ("log_writer", "consensus", "frontend")
A, B = b"client A", b"client B"
DONE = encode_result(ResultCode.OK, (encode_result(ResultCode.OK),) * 3)  # for a command or a short batch
KEPT = (
    "*_ms",
    "*.last_token",
    "*._last_token",
    "*._serial",
    # statistics
    "Frontend.counts",
    "Frontend.forwarder.count",
    "Frontend.pending.rejected",
    "Frontend.pending.times",
    # what does not grow with the clients
    "Frontend.access",
    "Frontend.applications",
    "Frontend.deferred._unflushed_bytes",
    "Frontend.process_status",
    "Frontend.statuses._last_of_disks",
    "Frontend.writes.window",
    # what the next renewal trims
    "Frontend.batcher.renewals._recent",
)


class FrontendHarness:
    created = None  # a list, while `conftest` collects the harnesses of a test

    def __init__(self, incarnation=1, chaos=True, **options):
        if self.created is not None:
            self.created.append(self)
        self.port = FakePort()
        self.context = FakeContext("frontend", incarnation, ports={"clients": self.port})
        self.actor = Frontend(
            self.context, "n1", ACTORS, parse_fault if chaos else None, {"version": "1.2", "pid": 99}, **options
        )
        self.actor.on_start()

    def ask(self, *requests, client=A):
        return self.frames((client, pack_requests(requests)))

    def frames(self, *frames):
        self.actor.receive_frames("clients", list(frames))
        self.actor.end_batch()
        return self.context.taken()

    def say(self, sender, *messages):
        run_batch(self.actor, *((sender, message) for message in messages))
        return self.context.taken()

    def wake(self, now_ms):
        """Advance the clock to `now_ms` and wake the actor."""
        self.context.clock.now_ms, self.actor.wakeup_ms = now_ms, None
        self.actor.on_wakeup(now_ms)
        self.actor.end_batch()

    def restarted(self, name):
        self.actor.on_neighbour_restarted(name)
        self.actor.end_batch()
        return self.context.taken()

    def answers(self, client=A):
        """Return the responses sent to a client since the last call."""
        mine = [frame for to, frame in self.port.sent if to == client]
        self.port.sent = [(to, frame) for to, frame in self.port.sent if to != client]
        return [item for frame in mine for item in unpack_responses(frame).items]

    def disconnect_all(self):
        """Close all connections and silence the peers. The other actors respond to whatever has reached them."""
        actor = self.actor
        self.context.spare()
        self.port.is_connected, self.port.unsent = lambda connection: False, None
        for _ in range(100):
            self.wake(self.context.now_ms() + TIMEOUT_MS)
            self.frames()  # abandoned requests are dropped only when frames arrive
            held = {*actor.writes.queued, *actor.deferred.waiting}
            tokens = [token for token, request in actor.pending.by_token.items() if request.kind is not STATUS]
            self.say("applier", Responses(tuple((token, OK, DONE) for token in tokens if token not in held)))
            if not actor.pending.by_token and actor.wakeup_ms is None:
                return
        raise AssertionError("the frontend does not become idle")

    def leftovers(self):
        new = Frontend(FakeContext("frontend", ports={"clients": FakePort()}), "n1", ACTORS, None, {})
        return leftovers(self.actor, new, KEPT)
