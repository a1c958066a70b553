"""The responses of all clients share a memory limit. Reads and watches wait for room, and small responses pass."""

from collections import Counter

import pytest

from tests.unit.actors.frontend_harness import (
    BUSY,
    COMMAND,
    NOT_LEADER,
    OK,
    PARTIAL,
    PING,
    READ,
    READ_HERE,
    STREAM,
    UNKNOWN,
    WATCH,
    FrontendHarness,
)
from zraft.actors.frontend.deferred import RETRY_MS
from zraft.flow.limits import OVERDUE_MS
from zraft.messages import CancelReads, Responses

MIB = 1024 * 1024
VALUE = bytes(MIB * 3 // 2)
MAX_READ_BYTES, MAX_UNSENT_BYTES = 24 * MIB, 64 * MIB  # on a small node
FIT = MAX_READ_BYTES // len(VALUE)
"""This many responses fill the room for reads."""


class Crowd(FrontendHarness):
    """A frontend whose frames stay unsent until `clients_read`. The other actors respond in `respond`."""

    def __init__(self, **options):
        super().__init__(**options)
        self.port.unsent = Counter()
        self.running = []  # the (token, query) pairs that were forwarded

    def collect(self, sent=()):
        for _, message in [*sent, *self.context.taken()]:
            if type(message) is not CancelReads:
                self.running += next(field for field in message if type(field) is tuple)

    def request(self, clients, kind=READ, request_id=1):
        for client in clients:
            self.collect(self.ask((request_id, kind, b"query of %s" % client), client=client))
        self.pass_time()

    def pass_time(self, ms=2 * RETRY_MS):
        for _ in range(2):  # a group of requests may wait for more
            self.wake(self.context.clock.now_ms + ms)
        self.collect()

    def respond(self, body=VALUE, status=OK):
        running, self.running = self.running, []
        self.collect(self.say("applier", Responses(tuple((token, status, body) for token, _ in running))))

    def clients_read(self, *clients):
        for client in clients or list(self.port.unsent):
            del self.port.unsent[client]
        self.pass_time()

    def statuses(self, client):
        return [status for _, status, _ in self.answers(client)]

    def served(self):
        """Return the clients that got a frame since the last call."""
        sent, self.port.sent = self.port.sent, []
        return [client for client, _ in sent]


def clients(count):
    return [b"client %d" % number for number in range(count)]


@pytest.mark.slow
@pytest.mark.parametrize("kind", [READ, READ_HERE, WATCH])
def test_a_large_value_reaches_every_client_in_order_and_within_the_limit(kind):
    scene, crowd, served = Crowd(), clients(5 * FIT), []
    scene.request(crowd, kind)
    computed = Counter()
    while scene.running:
        computed.update(query for _, query in scene.running)
        scene.respond()
        assert scene.port.total_unsent_bytes() <= MAX_READ_BYTES + 2 * len(VALUE)
        scene.pass_time()
        assert not scene.running, "nothing runs again until there is room"
        served += scene.served()
        scene.clients_read()
    assert served == crowd
    assert set(computed) == {b"query of %s" % client for client in crowd} and max(computed.values()) == 2
    assert scene.actor.status()["client_pending"] == scene.actor.status()["client_watches"] == 0


def full_scene(waiting=4):
    """Return a frontend without room, and the clients that wait."""
    scene, crowd = Crowd(), clients(FIT + waiting)
    scene.request(crowd)
    scene.respond()
    assert scene.served() == crowd[:FIT]
    return scene, crowd[FIT:]


def test_the_frontend_wakes_up_while_reads_wait():
    scene, _ = full_scene()
    assert scene.actor.wakeup_ms == scene.context.clock.now_ms + RETRY_MS
    scene.clients_read()
    scene.respond()
    assert scene.actor.wakeup_ms is None


def test_small_responses_do_not_wait():
    scene, (waiting, *_) = full_scene()
    scene.request([b"other"])
    scene.respond(bytes(10_000))
    scene.ask((2, PING, b""), client=waiting)
    assert scene.served() == [b"other", waiting]


def test_small_responses_wait_only_for_their_own_connection():
    scene, (client, *_) = full_scene()
    for request_id in range(2, 6):
        scene.request([client], request_id=request_id)
        scene.respond(bytes(6_000))
    assert scene.statuses(client) == [OK, OK]
    scene.clients_read(client)
    scene.respond(bytes(6_000))
    assert scene.statuses(client) == [OK, OK], "although the others have read nothing, and its large response waits"
    assert scene.running == []


def test_a_new_read_does_not_overtake_waiting_ones():
    scene, (first, *_) = full_scene()
    scene.request([b"new"])
    del scene.port.unsent[b"client 0"]
    scene.respond()
    scene.pass_time()
    assert scene.served() == []
    scene.respond()
    assert scene.served() == [first]


@pytest.mark.parametrize(("spare_mib", "fit"), [(8, FIT), (128, 2 * FIT), (4096, 4 * FIT)])
def test_a_node_with_more_memory_serves_more_slow_clients_at_once(spare_mib, fit):
    scene = Crowd(buffer_bytes=spare_mib * MIB)
    scene.request(clients(100))
    scene.respond()
    assert len(scene.served()) == fit


@pytest.mark.parametrize("spare_mib", [64, 4096])
def test_a_client_that_does_not_read_leaves_room_for_the_others(spare_mib):
    scene = Crowd(buffer_bytes=spare_mib * MIB)
    for request_id in range(100):
        scene.request([b"stuck"], request_id=request_id)
    scene.respond()
    assert len(scene.served()) <= FIT // 2 + 1
    scene.request([b"other"])
    scene.respond()
    assert scene.served() == [b"other"]
    scene.clients_read(b"stuck")
    assert 0 < len(scene.running) <= FIT // 2, "its reservations count too"


def test_connections_are_served_round_robin():
    scene, _ = full_scene(waiting=0)
    for client in (b"a", b"a", b"a", b"b"):
        scene.request([client])
    scene.respond()
    scene.clients_read()
    assert [query[-1:] for _, query in scene.running] == [b"a", b"b", b"a", b"a"]


def test_a_result_that_has_outgrown_its_reservation_waits_again():
    scene, _ = full_scene(waiting=0)
    scene.request(clients(100)[FIT:])
    scene.respond(bytes(20_000))
    scene.clients_read(b"client 0", b"client 1")
    assert len(scene.running) == 100 - FIT
    scene.respond()
    assert len(scene.served()) <= 2


@pytest.mark.parametrize("how", ["redirected", "restarted"])
def test_a_reservation_ends_with_its_request(how):
    scene, waiting = full_scene(waiting=FIT)
    scene.clients_read()
    if how == "redirected":
        scene.respond(b"", NOT_LEADER)
    else:
        scene.running.clear()
        scene.restarted("applier")
    assert scene.served() == waiting
    scene.request(waiting)
    scene.respond()
    assert scene.served() == waiting


def test_waiting_reads_end_with_a_restart_a_closed_connection_or_a_timeout():
    scene, (closed, overdue, *_) = full_scene()
    scene.port.gone.add(closed)
    scene.pass_time(OVERDUE_MS // 4)
    scene.request([b"later"])
    scene.respond()
    assert scene.statuses(closed) == [BUSY] and scene.served() == []
    scene.pass_time(OVERDUE_MS // 4)
    scene.ask((2, PING, b""), client=overdue)
    assert scene.statuses(overdue) == [BUSY, OK] and scene.statuses(b"later") == []
    scene.restarted("consensus")
    assert scene.statuses(b"later") == [UNKNOWN]
    scene.clients_read()
    assert scene.running == []


def test_large_results_of_writes_are_sent_up_to_the_limit_and_never_run_again():
    scene, crowd = Crowd(), clients(100)
    scene.request(crowd, COMMAND)
    while scene.running:
        scene.respond()
        scene.pass_time()
    fit = MAX_UNSENT_BYTES // len(VALUE) + 1
    assert [scene.statuses(client) for client in crowd] == [[OK]] * fit + [[UNKNOWN]] * (100 - fit)
    scene.ask((2, PING, b""), client=crowd[0])
    scene.ask((2, PING, b""), client=crowd[-1])
    assert scene.served() == [crowd[-1]], "nothing is added to a long queue"
    scene.clients_read()
    assert scene.running == []


def test_a_stream_without_room_sends_nothing_until_it_runs_again():
    scene, crowd = Crowd(), clients(FIT + 2)
    scene.request(crowd, STREAM)
    last = scene.running[-1]
    scene.respond(VALUE, PARTIAL)
    scene.say("applier", Responses(((last[0], PARTIAL, b"next"), (last[0], OK, b"end"))))
    assert scene.statuses(crowd[-1]) == []
    scene.clients_read()
    assert last in scene.running
