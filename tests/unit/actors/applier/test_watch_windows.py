"""A watch that lags gets responses as large as its link and the node's memory allow."""

import pytest

from tests.unit.client.machine_session import MachineSession
from zraft.actors.applier.watch_windows import FORGET_MS, MAX_EXTRA_BYTES, MAX_WINDOW_BYTES, ROUND_TRIP_MS, WatchWindows
from zraft.actors.applier.watches import Watches
from zraft.client import txn
from zraft.flow.fair_queue import next_token
from zraft.protocol.codec import Query, decode_result, encode_query
from zraft.statemachine.history import MAX_WATCH_BYTES

VALUE = bytes(100_000)


class Leader:
    def __init__(self, are_streams=False):
        self.session, self.watches, self.are_streams = MachineSession(), Watches(), are_streams
        self.now_ms = self.token = 0
        self.first = self.session.machine.revision

    def write(self, revisions, keys=1):
        for _ in range(revisions):
            puts = [txn.put(b"%d" % key, VALUE) for key in range(keys)]
            assert self.session.write(txn.transaction(txn.txn([], puts), "txn"))[0] == 0

    def ask(self, since, connection):
        self.token = next_token(self.token, connection)
        self.watches.add([(self.token, encode_query(Query.WATCH, since, b"", None))], self.are_streams)

    def respond(self):
        return [body for _, _, body in self.watches.respond(self.session.machine, self.now_ms)]

    def poll(self, since, connection=b"a"):
        """Return the revision that the response reaches, and its size."""
        self.ask(since, connection)
        (body,) = self.respond()
        _, changes, revision = decode_result(body)
        assert {change[2] for change in changes} == set(range(since + 1, revision + 1))
        return revision, len(body)


@pytest.mark.slow
@pytest.mark.parametrize("are_streams", [False, True])
def test_a_watch_keeps_up_with_sixteen_writers(are_streams):
    leader = Leader(are_streams)
    since = leader.first
    for _ in range(12):
        leader.write(16)
        leader.now_ms += 150
        since, size = leader.poll(since)
        assert size <= MAX_WINDOW_BYTES
    assert since == leader.session.machine.revision


@pytest.mark.parametrize("bytes_per_ms", [20, 200, 2000])
def test_a_response_does_not_block_a_slow_link_for_longer(bytes_per_ms):
    leader = Leader()
    leader.write(80)
    since = leader.first
    for _ in range(6):
        since, size = leader.poll(since)
        assert len(VALUE) < size <= max(MAX_WATCH_BYTES, bytes_per_ms * ROUND_TRIP_MS)
        leader.now_ms += size // bytes_per_ms


def test_neither_another_connection_nor_a_retry_gets_the_window():
    leader = Leader()
    leader.write(20)
    since, _ = leader.poll(leader.first)
    for connection in (b"other", b"a", b"a"):
        leader.ask(since, connection)
    assert [len(body) // len(VALUE) for body in leader.respond() + leader.respond()] == [2, 7, 2]


def test_a_large_revision_is_not_added_to_a_response_that_has_no_room_for_it():
    """Together they could exceed the largest frame that clients accept."""
    leader = Leader()
    leader.write(1)
    leader.write(1, keys=10)
    since, size = leader.poll(leader.first)
    assert [size // len(VALUE), leader.poll(since)[1] // len(VALUE)] == [1, 10]


def test_many_watches_share_a_budget_that_outlasts_no_client():
    windows = WatchWindows()

    def round_trip(watch, now_ms):
        extra_bytes = windows.take(watch, now_ms)
        for _ in range(2):  # a second watch of the connection can reach the same position
            windows.on_sent(watch, MAX_WATCH_BYTES + extra_bytes, now_ms)
        return extra_bytes

    rounds = [[round_trip(watch, now_ms) for watch in range(120)] for now_ms in range(5)]
    assert list(map(sum, rounds)) == [0] + [MAX_EXTRA_BYTES] * 4
    assert max(rounds[-1]) < MAX_WATCH_BYTES
    assert [round_trip("new", 5 + FORGET_MS) for _ in range(4)][-1] == MAX_WINDOW_BYTES - MAX_WATCH_BYTES
    windows.on_sent("small", 1000, 5 + FORGET_MS)
    assert (list(windows._sent), windows._extra_bytes) == (["new"], MAX_WINDOW_BYTES - MAX_WATCH_BYTES)


def test_the_window_grows_despite_a_long_round_trip():
    leader = Leader()
    leader.write(80)
    since = leader.first
    for _ in range(5):
        since, size = leader.poll(since)
        leader.now_ms += 400
    assert size > 16 * len(VALUE)
