"""Drives a `ClientCore` by hand: the clock stands where a test puts it, each copy is answered as the test says."""

import json
import random
from typing import NamedTuple

from tests.unit.client.batches import singles
from zraft.client import requests
from zraft.client.protocol.core import ClientCore
from zraft.statemachine.codec import Op, ResultCode, decode_command, encode_result
from zraft.wire import ReplyStatus, RequestKind, Statement, pack_replies, pack_statement, unpack_requests

CLUSTER = 7

A, B, C = (f"tcp://127.0.0.1:{port}" for port in (7101, 7102, 7103))
NOT_LEADER, BUSY, UNKNOWN = ReplyStatus.NOT_LEADER, ReplyStatus.BUSY, ReplyStatus.UNKNOWN


class Copy(NamedTuple):
    """A request as a node received it. `cluster`: the one that its frame is for; 0: whichever the node belongs to."""

    endpoint: str
    id: int
    kind: int
    body: bytes
    cluster: int

    @property
    def command(self):
        return decode_command(self.body)

    @property
    def number(self):
        return self.command[1]


class Outcome:
    """What became of one submitted request."""

    def __init__(self):
        self.times = 0
        self.value = None
        self.error = None
        self.call = None

    def __call__(self, value, error):
        self.times += 1
        self.value = value
        self.error = error


def ok(*values):
    return encode_result(ResultCode.OK, *values)


class Script:
    """A core with endpoints A, B and C, and what it sent. `down`: endpoints that ZeroMQ has no connection to.

    `members`: what each endpoint answers at once when it is asked for the members' endpoints; one that is not there
    knows of none; `members_answer`: what all answer instead; `held`, where it is a list: questions (endpoint, request
    id) that are not answered at once. `asked`: those that were asked so.
    `cluster_at`: the cluster of each endpoint, as it says at once when it is asked; 0: it cannot say, None: it does not
    answer. `spare`: endpoints whose connection was closed as soon as all had said that, which are not in `dropped`.
    """

    def __init__(self, *endpoints):
        self.core = ClientCore(endpoints or (A, B, C), random.Random(1))
        self.now = 100.0
        self.down = set()
        self.frames = 0
        self.pings = 0
        self.members = {}
        self.members_answer = None
        self.asked = []
        self.held = None
        self.dropped = []
        self.life = {A: 1, B: 2, C: 3}
        self.sessions = iter(range(1000, 9000))
        self.cluster_at = {}
        self.spare = []

    def submit(self, request, timeout=5.0, endpoint=None):
        outcome = Outcome()
        outcome.call = self.core.submit(request, self.now + timeout, outcome, endpoint)
        return outcome

    def set(self, value=b"v", timeout=5.0):
        return self.submit(requests.set_key(b"k", value), timeout)

    def get(self, timeout=5.0):
        return self.submit(requests.get_value(b"k"), timeout)

    def sent(self, after=0.0):
        """Let time pass, as often as the core asks for; return the copies that went out. Pings are only counted."""
        end = self.now + after
        copies = self._turn()
        while (wakeup := self.core.next_wakeup(self.now)) is not None and wakeup <= end:
            assert wakeup > self.now, "a core that asks to be woken for what it does not do then spins"
            self.now = wakeup
            copies += self._turn()
        self.now = max(self.now, end)
        return copies

    def next_copy(self, within=0.5):
        """The one copy that is sent next; time passes until then and no further."""
        end = self.now + within
        while not (copies := self.sent()):
            assert self.now < end, "nothing was sent"
            self.now += 0.001
        (copy,) = copies
        return copy

    def _turn(self):
        self.core.tick(self.now)
        self.dropped += self.core.dropped_endpoints()
        copies = []
        for outgoing in self.core.frames_to_send(self.now):
            items = unpack_requests(outgoing.frame)
            if outgoing.endpoint in self.down:
                self.core.on_send_failed(outgoing, self.now)
                continue
            cluster = 0
            if items[0][1] == RequestKind.CLUSTER:
                cluster = int(items[0][2], 16)
                items = items[1:]
            if [kind for _, kind, _ in items] == [RequestKind.ENDPOINTS]:
                self._answer_endpoints(outgoing.endpoint, items[0][0])
                continue
            if self.core._cluster.round is not None and [kind for _, kind, _ in items] == [RequestKind.TERM]:
                self._answer_cluster(outgoing.endpoint, items[0][0])
                continue
            self.frames += 1
            for request_id, kind, body in singles(items):
                if kind == RequestKind.PING:
                    self.pings += 1
                else:
                    copies.append(Copy(outgoing.endpoint, request_id, kind, body, cluster))
        return copies

    def _answer_cluster(self, endpoint, request_id):
        cluster = self.cluster_at.get(endpoint, CLUSTER)
        if cluster is not None:
            body = pack_statement(Statement(cluster, 1, 1)) if cluster else b""
            frame = pack_replies(self.life.setdefault(endpoint, 9), [(request_id, int(ReplyStatus.OK), body)])
            self.core.on_frame(endpoint, frame, self.now)
            self.spare += self.core.dropped_endpoints()

    def _answer_endpoints(self, endpoint, request_id):
        self.asked.append(endpoint)
        if self.held is None:
            self.answer_endpoints(endpoint, request_id)
        else:
            self.held.append((endpoint, request_id))

    def answer_endpoints(self, endpoint, request_id):
        answer = self.members_answer or (ReplyStatus.OK, json.dumps(self.members.get(endpoint, [])).encode())
        frame = pack_replies(self.life.setdefault(endpoint, 9), [(request_id, int(answer[0]), answer[1])])
        self.core.on_frame(endpoint, frame, self.now)

    def reply(self, copy, status=ReplyStatus.OK, body=b""):
        self.reply_all([(copy, status, body)])

    def reply_all(self, answers):
        """All in one frame; the copies are of one endpoint."""
        endpoint = answers[0][0].endpoint
        items = [(copy.id, int(status), body) for copy, status, body in answers]
        self.core.on_frame(endpoint, pack_replies(self.life.setdefault(endpoint, 9), items), self.now)

    def sign_of_life(self, endpoint):
        """The answer to something that was sent after all copies that the node has."""
        later = self.core._outbox.new_request_id()
        self.core.on_frame(endpoint, pack_replies(self.life[endpoint], [(later << 10, 0, b"")]), self.now)

    def elect(self, endpoint):
        """The leader so far is silent. When it is passed over, and small questions go around, the node at `endpoint`
        answers that it leads now; returns what is sent then."""
        for _ in range(40):
            questions = self.sent(after=0.05)
            for copy in questions:
                assert (copy.kind, len(copy.body)) == (RequestKind.READ, 4), "nothing else is sent twice"
                if copy.endpoint == endpoint:
                    self.reply(copy, body=ok(None, 1))
                    return self.sent()
                self.reply(copy, NOT_LEADER)
        raise AssertionError(f"{endpoint} was not asked")

    def open_session(self, copies):
        """Answer the opening of a session, which must be all that was sent; return what is sent then."""
        (opening,) = copies
        assert opening.command == (0, 0, 0, Op.OPEN_SESSION, ())
        self.reply(opening, body=ok(next(self.sessions)))
        return self.sent()

    def with_session(self):
        """A core that has its session already, and knows A as the leader."""
        outcome = self.set()
        (copy,) = self.open_session(self.sent())
        self.reply(copy, body=ok(1))
        assert outcome.value == 1
        return self
