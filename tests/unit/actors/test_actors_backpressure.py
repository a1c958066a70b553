"""Actors apply backpressure when a mailbox has no credit, and report progress during long batches."""

import pytest

from tests.unit.actors.consensus_harness import BUSY, ConsensusHarness, propose, stored
from tests.unit.fake_bus import FakeContext, run_batch
from zraft.actors.applier.actor import CREDIT_RETRY_MS, Applier
from zraft.actors.applier.snapshot_policy import SnapshotPolicy
from zraft.actors.assembly import NodeParts, actor_specs
from zraft.bus.status_gatherer import StatusGatherer
from zraft.messages import AppendEntries, Apply, Entry, EntryKind, InstallSnapshot, ReadAt, SnapshotRead, Watch
from zraft.node.profiling.actors import SEND_INTERVAL_MS, ProfiledApplier
from zraft.node.profiling.stages import Stopwatch
from zraft.protocol.codec import Op, Query, encode_command, encode_query, pack_batch
from zraft.protocol.wire.peers import pack_entries

GET = encode_query(Query.GET, b"k")


def apply(index, command):
    return "consensus", Apply(index, pack_entries([Entry(1, 100, EntryKind.COMMAND, command)]), ())


def answered(applier):
    return [token for message in applier.context.taken_for("frontend") for token, _, _ in message.responses]


def wait_for_retry(applier):
    applier.context.clock.now_ms += CREDIT_RETRY_MS
    now_ms = applier.context.now_ms()
    if applier.wakeup_ms is not None and applier.wakeup_ms <= now_ms:
        applier.on_wakeup(now_ms)
        applier.end_batch()


@pytest.fixture
def applier():
    """An applier that has opened session 1."""
    applier = Applier(FakeContext("applier"), SnapshotPolicy())
    applier.on_start()
    run_batch(applier, ("snapshot_writer", SnapshotRead("", 0, 0, b"", 0)))
    run_batch(applier, apply(1, encode_command(0, 0, 0, Op.OPEN_SESSION)))
    return applier


@pytest.mark.parametrize(
    "message", [ReadAt(2, ((7, GET),)), Watch(((7, encode_query(Query.WATCH, 0, b"", None)),))], ids=["read", "watch"]
)
def test_a_response_waits_for_credit_and_no_longer(applier, message):
    run_batch(applier, ("consensus", message))
    applier.context.full_mailboxes.add("frontend")
    run_batch(applier, apply(2, encode_command(1, 1, 0, Op.SET, b"k", b"v")))
    wait_for_retry(applier)
    assert answered(applier) == []
    assert applier.wakeup_ms > applier.context.now_ms(), "it must not spin"
    applier.context.full_mailboxes.clear()
    run_batch(applier)  # returned credit causes a batch without messages
    wait_for_retry(applier)
    assert answered(applier) == [7]
    assert applier.wakeup_ms is None


def test_a_leader_is_busy_without_credit_at_the_log_writer():
    scene = ConsensusHarness().lead()
    scene.context.full_mailboxes.add("log_writer")
    scene.say("frontend", propose(7))
    assert (scene.responses(), scene.writes()) == ([(7, BUSY, b"")], [])


@pytest.mark.parametrize(
    ("writer", "message"),
    [
        ("log_writer", AppendEntries(5, 5, 3, 0, (Entry(5, 0, EntryKind.NOOP, b""),))),
        ("snapshot_writer", InstallSnapshot(4, 100, 3, 0, 10, b"chunk")),
    ],
)
def test_a_follower_discards_what_it_has_no_credit_to_write(writer, message):
    scene = ConsensusHarness(recovered=stored(5))
    scene.taken()
    scene.context.full_mailboxes.add(writer)
    scene.peers_say(("n2", message))
    assert scene.context.taken_for(writer) == []
    scene.context.full_mailboxes.clear()
    scene.peers_say(("n2", message))
    assert len(scene.context.taken_for(writer)) == 1


def test_status_requests_skip_a_full_mailbox():
    context = FakeContext("frontend")
    context.full_mailboxes.add("applier")
    StatusGatherer(context, ["applier", "consensus"], dict).ask(lambda fields, missing: None)
    assert [to for to, _ in context.taken()] == ["consensus"]


def test_timestamps_are_discarded_without_credit():
    context = FakeContext("applier")
    actor = ProfiledApplier(Stopwatch(1, context.now_ms), context, SnapshotPolicy())
    for took_us, full in ((1, {"frontend"}), (2, set())):
        context.full_mailboxes = full
        context.clock.now_ms += SEND_INTERVAL_MS
        actor.stopwatch.log_writes_us.append(took_us)
        actor.send_timestamps()
    assert [message.log_writes_us for message in context.taken_for("frontend")] == [(2,)]


def test_each_read_reports_progress(applier):
    run_batch(applier, ("consensus", ReadAt(1, ((7, GET), (8, GET), (9, GET)))))
    assert applier.context.progress_reports == 3


def test_each_command_of_an_entry_reports_progress(applier):
    run_batch(applier, apply(2, pack_batch(1, 1, 0, [(int(Op.DELETE), b"k", None)] * 3)))
    assert applier.context.progress_reports == 3


@pytest.mark.parametrize("name", ["log_writer", "snapshot_writer"])
def test_each_disk_operation_reports_progress(name):
    def open_store(step):
        step()
        step()
        raise OSError("the test needs no store")

    parts = NodeParts(**dict.fromkeys(NodeParts._fields))._replace(open_log=open_store, open_snapshots=open_store)
    context = FakeContext(name)
    with pytest.raises(OSError, match="needs no store"):
        next(spec for spec in actor_specs(parts) if spec.name == name).factory(context).on_start()
    assert context.progress_reports == 2
