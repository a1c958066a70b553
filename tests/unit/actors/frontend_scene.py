"""A harness for the frontend, in which the test plays the clients and the other actors."""

from tests.unit.fake_bus import FakeContext, FakePort, run_batch
from zraft.actors.frontend.actor import Frontend
from zraft.node.faults.state import parse_fault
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


class Scene:
    def __init__(self, incarnation=1, chaos=True, **options):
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
