"""The applier runs long reads and watch fan-out in slices, and shares them fairly between connections."""

import pytest

from tests.unit.actors.applier_harness import behind, entries, machine_after
from zraft.actors.applier import reads, watches
from zraft.actors.applier.actor import Applier
from zraft.flow.fair_queue import FairQueue, next_token
from zraft.flow.limits import MAX_LONG_READS
from zraft.messages import Apply, CancelReads, Entry, EntryKind, ReadAt, Recover, RestoreSnapshot, Watch
from zraft.protocol.codec import Op, Query, decode_result, encode_command, encode_query
from zraft.protocol.txn_schema import Field, Read
from zraft.protocol.wire.clients import ResponseStatus
from zraft.protocol.wire.peers import pack_entries
from zraft.statemachine import view

pytestmark = pytest.mark.slow

OK, BUSY = ResponseStatus.OK, ResponseStatus.BUSY
HEAVY, LIGHT = next_token(-1, b"heavy"), next_token(-1, b"light")
NEWEST = encode_query(Query.READ, 0, 1 << 20, *Read(b"", None, 3, Field.MOD_REVISION, True))
GET = encode_query(Query.GET, b"key 000020")


@pytest.fixture
def scene(monkeypatch):
    """An applier at index 1,000, with the leader's snapshot of index 1,500 on disk."""
    monkeypatch.setattr(Applier, "step_keys", 16)
    return behind(1_000, 1_500)


def read(scene, query, *tokens):
    """Send each read in a message of its own, so that none shares the result of another."""
    scene.say(*(ReadAt(1_000, ((token, query),)) for token in tokens))


def answered(scene):
    return [token for token, _, _ in scene.responses()]


def suspended(scene):
    return len(scene.applier.machine._store.observers)


def test_entries_and_gets_overtake_a_long_read_which_keeps_its_revision(scene):
    read(scene, NEWEST, 1)
    scene.wake()
    scene.say(entries(1_001, 1_010))
    read(scene, GET, 2)
    assert answered(scene) == [2]
    scene.deliver()
    assert scene.responses() == [(1, OK, machine_after(1_000).query(NEWEST))]


@pytest.mark.parametrize(("query", "count"), [(NEWEST, 20), (GET, 500)], ids=["long", "cheap"])
def test_a_connection_does_not_wait_for_the_backlog_of_another(scene, query, count):
    read(scene, query, *range(HEAVY, HEAVY + count), LIGHT)
    scene.deliver()
    order = answered(scene)
    assert len(order) == count + 1 and order.index(LIGHT) <= count // 10


def test_a_long_read_that_must_wait_builds_its_entries_once(scene, monkeypatch):
    built = []
    monkeypatch.setattr(view, "full_entries_of", lambda keys, records: built.extend(keys) or keys)
    read(scene, encode_query(Query.READ, 0, 1 << 20, *Read(b"", None, 100)), 1, 2, 3)
    scene.deliver()
    assert (answered(scene), len(built)) == ([1, 2, 3], 300)


def test_connections_share_by_cost():
    queue, spent = FairQueue(10), {HEAVY: 0, LIGHT: 0}
    queue.add(HEAVY)
    queue.add(LIGHT)
    for _ in range(1_000):
        token = queue.first()
        queue.charge(token, units := 100 if token == HEAVY else 1)
        spent[token] += units
    assert abs(spent[HEAVY] - spent[LIGHT]) <= 110


def test_the_number_of_running_reads_is_bounded(scene):
    read(scene, NEWEST, *[next_token(-1, b"%d" % number) for number in range(20)])
    peak = 0
    while scene.applier.reads.next_ms is not None:
        scene.wake()
        peak = max(peak, suspended(scene))
    assert (peak, len(answered(scene))) == (MAX_LONG_READS, 20)


def test_slices_grow_when_a_read_retains_many_writes(scene, monkeypatch):
    monkeypatch.setattr(reads, "DOUBLING_BYTES", 1_000)
    read(scene, NEWEST, 1)
    scene.say(entries(1_001, 1_010))
    scene.wake()
    assert answered(scene) == [1]


def test_reads_start_again_after_a_snapshot_replaces_the_state(scene):
    read(scene, NEWEST, 1, 2)
    scene.wake()
    scene.say(RestoreSnapshot(1_500))
    scene.deliver()
    assert scene.responses() == [(token, OK, machine_after(1_500).query(NEWEST)) for token in (1, 2)]


def test_a_restart_of_consensus_releases_running_reads(scene):
    read(scene, NEWEST, 1, 2)
    scene.say(Recover())
    scene.deliver()
    assert ([response[:2] for response in scene.responses()], suspended(scene)) == ([(1, BUSY), (2, BUSY)], 0)


def test_abandoned_requests_are_dropped_unless_they_are_running(scene):
    read(scene, NEWEST, *range(1, 9))
    scene.say(ReadAt(2_000, ((9, GET),)), Watch(((10, encode_query(Query.WATCH, 998, b"", None)),)))
    scene.say(CancelReads(tuple(range(1, 12))), sender="frontend")
    scene.deliver()
    assert sorted(response[:2] for response in scene.responses()) == [
        (1, OK),
        *[(token, BUSY) for token in range(2, 11)],
    ]


def test_a_watcher_does_not_wait_for_the_fan_out_of_another_connection(scene):
    query = encode_query(Query.WATCH, 998, b"", None)
    scene.say(Watch(tuple((token, query) for token in (*range(HEAVY, HEAVY + 1_000), LIGHT))))
    while scene.applier.watches.next_ms == 0:
        scene.wake()
    scene.clock.now_ms += 100
    scene.say(entries(1_001, 1_001), entries(1_002, 1_002))
    first = answered(scene)
    assert LIGHT in first and len(first) == watches.MAX_GROUPS
    scene.deliver()
    assert [len(decode_result(body)[1]) for _, _, body in scene.responses()] == [2] * (1_001 - len(first))


def test_compaction_sends_idle_watchers_the_current_revision(scene):
    scene.applier.machine._store.level = 2
    scene.say(Watch(((1, encode_query(Query.WATCH, 990, b"idle", b"idle\0")),)))
    assert answered(scene) == []
    compact = Entry(2, 1_101, EntryKind.COMMAND, encode_command(2, 999, 998, Op.FORGET, 995))
    scene.say(Apply(1_001, pack_entries([compact]), ()))
    assert [decode_result(body) for _, _, body in scene.responses()] == [(0, (), 998)]


def test_rechecking_all_watches_does_not_extend_their_timeout(scene):
    scene.say(Watch(((1, encode_query(Query.WATCH, 990, b"idle", b"idle\0")),)))
    due_ms = scene.applier.watches.next_ms
    scene.clock.now_ms += 1_000
    scene.applier.watches.recheck_all()
    scene.say(entries(1_001, 1_001))
    assert scene.applier.watches.next_ms == due_ms
