"""The log writer's group commit, response ordering, fencing and handling of disk errors.

Safety rule: recover-is-a-fence.
"""

from functools import partial

import pytest

from tests.unit.actors.log_writer_harness import BROKEN, FULL, LogWriterHarness, append, written
from tests.unit.fake_bus import deliver, killed_at_each_point
from zraft.actors import log_writer as module
from zraft.actors.log_writer import REPORT_INTERVAL_MS, RETRY_FULL_DISK_MS, TAIL_ENTRIES
from zraft.bus.delivery import FATAL_ERRORS
from zraft.errors import StorageError
from zraft.messages import (
    Append,
    Appended,
    DiskFullChanged,
    EncodedRun,
    LogRead,
    Outbound,
    ReadLog,
    Recover,
    Recovered,
    SaveClusterId,
)
from zraft.storage.log.wal import WriteAheadLog


@pytest.fixture
def scene():
    return LogWriterHarness()


def test_an_empty_store_is_reported_as_fresh():
    assert LogWriterHarness().recover() == Recovered(None, (0, 0), 0, (), (), (), 0, 77)


def test_what_was_appended_is_recovered(scene):
    scene.say(append(1, 1, hard_state=(3, "n2"), marked=True), append(2, 2, term=3, count=2))
    scene.restart(2)
    answer = scene.recover()
    assert (answer.hard_state, answer.last_index) == ((3, "n2"), 3)
    assert answer.term_runs == ((1, 1), (2, 3))
    assert answer.configs == ((1, 1, 1, b"entries 1 of term 1", True),)
    assert answer.tail == ((1, 1, 1, b"entries 1 of term 1", True), (2, 2, 3, b"entries 2 of term 3", False))


def test_the_first_write_after_a_restart_does_not_wait_for_preallocation(scene):
    scene.say(append(1, 1))
    scene.actor.on_stop()
    scene.actor.on_start()
    syncs = scene.disk.syncs
    scene.say(append(2, 2))
    assert scene.disk.syncs == syncs + 1


def test_an_absent_vote_is_recovered_as_none(scene):
    scene.say(append(1, hard_state=(3, None)))
    answer = scene.recover()
    assert answer.hard_state == (3, None)


def test_a_batch_of_appends_is_one_write_and_one_answer(scene):
    syncs = scene.disk.syncs
    sent = scene.say(
        append(1, 1, responses=(("n2", 0, b"first"),)),
        append(2, 2, responses=(("n2", 0, b"second"), ("n3", 0, b"third"))),
        append(3, hard_state=(2, "n2")),
    )
    assert sent == [
        ("transport", Outbound((("n2", 0, b"first"), ("n2", 0, b"second"), ("n3", 0, b"third")))),
        ("consensus", Appended(3)),
    ]
    assert scene.disk.syncs == syncs + 1
    status = scene.actor.status()
    assert (status["log_writes"], sum(status["log_write_times"]["counts"]), status["disk_full"]) == (1, 1, False)


def as_follower(sequence):
    return append(sequence, sequence, responses=(("n2", 0, b"ack"),), is_awaited=False)


def test_writes_that_are_not_awaited_are_acknowledged_at_once_and_reported_together(scene):
    acknowledgment, began_ms = ("transport", Outbound((("n2", 0, b"ack"),))), scene.clock.now_ms
    assert scene.say(as_follower(1)) == [acknowledgment, ("consensus", Appended(1))]
    assert scene.say(as_follower(2)) == scene.say(as_follower(3)) == [acknowledgment]
    assert scene.wake() == [("consensus", Appended(3))]
    assert scene.clock.now_ms == began_ms + REPORT_INTERVAL_MS and scene.is_idle()


def test_an_awaited_write_is_reported_at_once_even_beside_others(scene):
    scene.say(as_follower(1))
    assert scene.say(append(2, hard_state=(2, "n1")), append(3, 2, is_awaited=False)) == [("consensus", Appended(3))]
    assert scene.is_idle()


def test_a_restarted_consensus_is_not_told_of_the_writes_of_its_predecessor(scene):
    """It numbers its writes from 1 again, and would take them for durable."""
    scene.say(as_follower(1))
    scene.say(as_follower(2))
    scene.actor.on_neighbour_restarted("consensus")
    assert scene.wake() == []


def test_a_large_backlog_is_split_into_separately_acknowledged_writes(monkeypatch):
    monkeypatch.setattr(module, "MAX_WRITE_BYTES", 30)
    scene = LogWriterHarness()
    sent = scene.say(*(append(number, number, responses=(("n2", 0, b"%d" % number),)) for number in range(1, 6)))
    assert sent == [
        ("transport", Outbound((("n2", 0, b"1"), ("n2", 0, b"2")))),
        ("consensus", Appended(2)),
        ("transport", Outbound((("n2", 0, b"3"), ("n2", 0, b"4")))),
        ("consensus", Appended(4)),
        ("transport", Outbound((("n2", 0, b"5"),))),
        ("consensus", Appended(5)),
    ]


def test_remaining_appends_wait_if_the_disk_fills_between_writes(monkeypatch):
    monkeypatch.setattr(module, "MAX_WRITE_BYTES", 1)
    scene = LogWriterHarness()
    deliver(scene.actor, "consensus", append(1, 1))
    deliver(scene.actor, "consensus", append(2, 2))

    def before(operation, path):
        if operation == "write" and any(b"entries 1" in inode.view for inode in scene.disk.names.values()):
            raise FULL

    scene.disk.before = before
    assert scene.say() == [("consensus", Appended(1)), ("consensus", DiskFullChanged(True))]
    scene.disk.heal()
    assert scene.wake() == [("consensus", Appended(2)), ("consensus", DiskFullChanged(False))]
    assert scene.recover().last_index == 2


def test_the_latest_hard_state_of_a_batch_is_written(scene):
    scene.say(append(1, hard_state=(2, "n2")), append(2, hard_state=(3, None)), append(3, 1, term=3))
    answer = scene.recover()
    assert answer.hard_state == (3, None)


def test_responses_without_entries_are_sent_in_order(scene):
    assert scene.say(append(1, responses=(("n2", 0, b"reply"),))) == [
        ("transport", Outbound((("n2", 0, b"reply"),))),
        ("consensus", Appended(1)),
    ]


def test_no_response_is_sent_before_the_fsync():
    syncs = LogWriterHarness().disk.syncs
    for scene in killed_at_each_point(
        LogWriterHarness, lambda scene: scene.say(append(1, 1, responses=(("n2", 0, b"vote"),)))
    ):
        assert scene.disk.syncs > syncs or not scene.context.sent


def test_an_overlapping_batch_replaces_the_rest(scene):
    scene.say(append(1, 1), append(2, 2), append(3, 3))
    scene.say(append(4, 2, term=2))
    answer = scene.recover()
    assert (answer.last_index, answer.term_runs) == (2, ((1, 1), (2, 2)))


def test_the_fence_discards_appends_of_a_previous_consensus(scene):
    """Otherwise a crashed incarnation's vote could be sent after its successor has loaded the older term."""
    deliver(scene.actor, "consensus", append(1, 1, hard_state=(9, "n3"), responses=(("n3", 0, b"vote of term 9"),)))
    scene.actor.on_neighbour_restarted("consensus")
    sent = scene.say(Recover())
    assert sent == [("consensus", Recovered(None, (0, 0), 0, (), (), (), 0, 77))]
    assert scene.say(append(1, 1, hard_state=(1, "n1"))) == [("consensus", Appended(1))]
    assert scene.recover().hard_state.term == 1


def test_the_fence_discards_appends_blocked_by_a_full_disk(scene):
    scene.disk.fail("write", FULL)
    assert scene.say(append(1, 1, responses=(("n3", 0, b"vote"),))) == [("consensus", DiskFullChanged(True))]
    scene.actor.on_neighbour_restarted("consensus")
    scene.disk.heal()
    assert [type(message) for _, message in scene.say(Recover())] == [Recovered]
    assert scene.is_idle()
    assert scene.say(append(1, 1)) == [("consensus", Appended(1))]


def test_an_unrelated_restart_keeps_pending_appends(scene):
    deliver(scene.actor, "consensus", append(1, 1))
    scene.actor.on_neighbour_restarted("transport")
    assert scene.say() == [("consensus", Appended(1))]


def test_recover_keeps_appends_of_the_current_consensus(scene):
    sent = scene.say(Recover(), append(1, 1))
    assert [type(message) for _, message in sent] == [Recovered, Appended]


def test_writes_to_a_full_disk_are_retried(scene):
    scene.disk.fail("write", FULL)
    assert scene.say(append(1, 1, responses=(("n2", 0, b"reply"),))) == [("consensus", DiskFullChanged(True))]
    assert scene.actor.wakeup_ms == scene.clock.now_ms + RETRY_FULL_DISK_MS
    assert scene.actor.status()["disk_full"]
    assert scene.say(append(2, 2)) == [], "new messages do not trigger a retry"
    assert scene.wake() == [], "DiskFull is reported once"
    scene.disk.heal()
    assert scene.wake() == [
        ("transport", Outbound((("n2", 0, b"reply"),))),
        ("consensus", Appended(2)),
        ("consensus", DiskFullChanged(False)),
    ]
    assert scene.is_idle()
    assert scene.recover().last_index == 2
    scene.disk.fail("write", FULL)
    assert scene.say(append(3, 3)) == [("consensus", DiskFullChanged(True))], "a second occurrence is reported again"


@pytest.mark.parametrize("operation", ["write", "sync"])
def test_a_failing_disk_is_fatal_and_stays_so(scene, operation):
    scene.disk.fail(operation, BROKEN)
    with pytest.raises(StorageError) as caught:
        scene.say(append(1, 1, responses=(("n2", 0, b"reply"),)))
    assert isinstance(caught.value, FATAL_ERRORS)
    assert scene.context.taken() == []
    scene.disk.heal()
    with pytest.raises(StorageError):
        scene.actor.end_batch()


def test_a_write_is_atomic_at_every_kill_point():
    """Whatever the next incarnation recovers is durable, and the log continues from there."""
    found = set()
    for scene in killed_at_each_point(
        lambda: written(append(1, 1)), lambda s: s.say(append(2, 2, hard_state=(2, "n2")))
    ):
        scene.restart(2)
        last = scene.recover().last_index
        found.add(last)
        assert scene.say(append(1, last + 1)) == [("consensus", Appended(1))]
        assert scene.recover().last_index == last + 1
    assert found == {1, 2}


def test_log_reads_return_entries_to_the_requester(scene):
    scene.say(append(1, 1, count=3), append(2, 4))
    batches = ((1, 3, 1, b"entries 1 of term 1", False), (4, 1, 1, b"entries 4 of term 1", False))
    assert scene.say(ReadLog("n3", 2, 1000)) == [("consensus", LogRead("n3", 2, batches))]
    assert scene.say(ReadLog(None, 4, 1)) == [("consensus", LogRead(None, 4, batches[1:]))]
    assert scene.say(ReadLog("n3", 5, 1000)) == [("consensus", LogRead("n3", 5, ()))]


def test_a_read_does_not_see_appends_of_the_same_batch(scene):
    sent = scene.say(append(1, 1), ReadLog("n3", 1, 1000))
    assert sent[0] == ("consensus", LogRead("n3", 1, ()))


def test_the_tail_ends_with_the_last_entry_however_long_the_log_is(scene):
    last = 3 * TAIL_ENTRIES
    scene.say(append(1, 1, count=last - 1, marked=True), append(2, last))
    answer = scene.recover()
    assert answer.tail[-1][0] + answer.tail[-1][1] - 1 == last
    assert [batch[0] for batch in answer.configs] == [1]


@pytest.mark.slow
def test_the_tail_of_large_entries_is_bounded(scene):
    for index in range(1, 30):
        deliver(
            scene.actor, "consensus", Append(index, None, (EncodedRun(index, 1, 1, bytes(1_000_000), False),), (), None)
        )
    scene.say()
    answer = scene.recover()
    assert answer.tail[-1][0] == 29
    assert sum(len(batch[3]) for batch in answer.tail) <= 5_000_000


def test_the_cluster_id_survives_a_restart(scene):
    scene.say(SaveClusterId(1234))
    scene.restart(2)
    assert scene.recover().cluster_id == 1234


def test_saving_the_cluster_id_can_be_retried_after_a_full_disk(scene):
    scene.disk.fail("write", FULL)
    assert scene.say(SaveClusterId(1234)) == []
    scene.disk.heal()
    scene.say(SaveClusterId(1234))
    assert scene.recover().cluster_id == 1234


def test_stopping_releases_the_directory_lock(scene):
    assert scene.disk.locked
    scene.actor.on_stop()
    assert not scene.disk.locked
    again = partial(WriteAheadLog.open, scene.disk, "/data", "n1", new_store_id=78, segment_bytes=64 * 1024)
    assert again().store_id == 77
