"""The log writer resets the log after an installed snapshot, and compacts it one segment at a time."""

import pytest

from tests.unit.actors.log_writer_harness import (
    BROKEN,
    FULL,
    PAYLOAD,
    LogWriterHarness,
    append,
    compact,
    grown,
    large,
    written,
)
from tests.unit.fake_bus import deliver, killed_at_each_point
from zraft.actors import log_writer as module
from zraft.actors.log_writer import RETRY_FULL_DISK_MS
from zraft.errors import StorageError
from zraft.messages import Append, Appended, CompactLog, DiskFullChanged, LogRead, Outbound, ReadLog


def base(scene):
    return scene.log.base[0]


# ---- resets --------------------------------------------------------------------------------------------------------


@pytest.fixture
def scene():
    return grown()


def test_a_reset_supersedes_the_entries_and_responses_that_are_not_written_yet():
    scene = LogWriterHarness()
    sent = scene.say(
        append(1, 1, count=3, hard_state=(2, "n2"), responses=(("n2", 0, b"1"),)),
        append(2, hard_state=(5, "n3"), reset=(100, 4), responses=(("n2", 0, b"2"),)),
        append(3, 101, term=5, count=2, responses=(("n2", 0, b"3"),)),
    )
    assert sent == [
        ("transport", Outbound((("n2", 0, b"2"), ("n2", 0, b"3")))),
        ("consensus", Appended(3)),
    ]
    for incarnation in (1, 2):
        if incarnation == 2:
            scene.restart(2)
        answer = scene.recover()
        assert (answer.base, answer.last_index, answer.term_runs) == ((100, 4), 102, ((101, 5),))
        assert (*answer.hard_state, answer.configs) == (5, "n3", ())
        assert answer.tail == ((101, 2, 5, b"entries 101 of term 5", False),)


def test_the_last_reset_of_a_batch_keeps_the_latest_vote():
    scene = LogWriterHarness()
    votes = append(1, 1, hard_state=(5, "n2")), append(2, hard_state=(6, "n3")), append(3, 2)
    sent = scene.say(*votes, append(4, 101, term=4, reset=(100, 4)), append(5, reset=(200, 6)))
    assert [message for _, message in sent] == [Appended(5)]
    answer = scene.recover()
    assert answer.hard_state == (6, "n3")
    assert (answer.base, answer.last_index, answer.term_runs, answer.tail) == ((200, 6), 200, (), ())


def test_a_full_disk_blocks_a_reset_and_later_appends():
    scene = LogWriterHarness()
    scene.say(append(1, 1, count=3))
    scene.disk.fail("write", FULL)
    assert scene.say(append(2, reset=(100, 4)), append(3, 101, term=5)) == [("consensus", DiskFullChanged(True))]
    assert scene.recover().base == (0, 0)
    scene.disk.heal()
    assert scene.wake() == [("consensus", Appended(3)), ("consensus", DiskFullChanged(False))]
    assert (scene.recover().base, scene.recover().last_index) == ((100, 4), 101)


def test_a_reset_is_atomic_at_every_kill_point():
    found, reset = set(), append(2, 101, term=5, reset=(100, 4))
    for scene in killed_at_each_point(lambda: written(append(1, 1, count=3)), lambda scene: scene.say(reset)):
        scene.restart(2)
        answer = scene.recover()
        found.add((answer.base[0], answer.last_index))
    assert found == {(0, 3), (100, 101)}


# ---- compaction ----------------------------------------------------------------------------------------------------


def test_an_idle_log_is_compacted_segment_by_segment_at_once(scene):
    bases = [base(scene)]
    assert scene.say(CompactLog(15)) == []
    while scene.actor.wakeup_ms == 0:
        assert scene.actor.wakeup_ms == 0
        bases.append(base(scene))
        assert scene.wake() == []
    bases.append(base(scene))
    assert bases == sorted(bases) and len(set(bases)) > 4, bases
    assert 10 < bases[-1] <= 15
    answer = scene.recover()
    assert (answer.base, answer.last_index) == ((bases[-1], 1), 20)
    assert answer.term_runs == ((bases[-1] + 1, 1),)
    scene.restart(2)
    assert scene.recover() == answer
    batches = tuple((index, 1, 1, PAYLOAD, False) for index in (17, 18))
    assert scene.say(ReadLog("n3", 17, 40_000)) == [("consensus", LogRead("n3", 17, batches))]


def test_segments_are_removed_only_after_responses_are_sent(scene):
    unlinked = []

    def before(operation, path):
        if operation == "unlink":
            unlinked.append(len(scene.context.sent))

    scene.disk.before = before
    deliver(scene.actor, "consensus", CompactLog(15))
    for index in range(21, 24):
        unlinked.clear()
        sent = scene.say(large(index, responses=(("n2", 0, b"reply"),)))
        assert sent == [("transport", Outbound((("n2", 0, b"reply"),))), ("consensus", Appended(index))]
        assert unlinked == [] and scene.actor.wakeup_ms == 0, "removal waits for the next batch"
        scene.wake()
        assert len(unlinked) == 1, "one at a time"


def test_compaction_does_not_delay_appends(scene):
    """The same wakeup serves compaction and a full disk, but only after a full disk do writes wait for it."""
    scene.say(CompactLog(15))
    assert scene.actor.wakeup_ms == 0
    assert scene.say(large(21)) == [("consensus", Appended(21))]


def test_compaction_runs_while_a_full_disk_delays_writes(scene):
    scene.disk.fail("write", FULL)
    assert scene.say(CompactLog(15), append(21, 21)) == [("consensus", DiskFullChanged(True))]
    began_ms = scene.clock.now_ms
    before = base(scene)
    while scene.actor.wakeup_ms == 0:
        scene.actor.wakeup_ms = None
        scene.actor.on_wakeup(scene.clock.now_ms)
        scene.actor.end_batch()
        assert scene.context.taken() == []
    assert base(scene) > before
    assert scene.actor.wakeup_ms == began_ms + RETRY_FULL_DISK_MS
    scene.disk.heal()
    assert scene.wake() == [("consensus", Appended(21)), ("consensus", DiskFullChanged(False))]
    assert scene.is_idle()


def test_a_consensus_restart_cancels_pending_compaction(scene):
    """Otherwise the new consensus would ask for entries that compaction for its predecessor has removed."""
    scene.say(CompactLog(15))
    scene.actor.on_neighbour_restarted("consensus")
    answer = scene.recover()
    for _ in range(9):
        scene.say()
    assert base(scene) == answer.base[0]
    assert scene.is_idle()
    first = answer.base[0] + 1
    [(_, read)] = scene.say(ReadLog("n3", first, 1))
    assert read.runs[0][0] == first


def test_the_highest_compaction_index_wins(scene):
    compact(scene, 15, 8)
    assert base(scene) > 10
    assert scene.say(CompactLog(8)) == []
    assert base(scene) > 10 and scene.is_idle()


@pytest.mark.slow
def test_a_kill_during_compaction_leaves_no_gap():
    bases = set()
    for scene in killed_at_each_point(grown, lambda scene: compact(scene, 15)):
        scene.restart(2)
        answer = scene.recover()
        bases.add(answer.base[0])
        assert (answer.last_index, answer.base[0] <= 15) == (20, True)
        assert scene.say(append(1, 21)) == [("consensus", Appended(1))]
        for first in range(answer.base[0] + 1, 21):
            [(_, read)] = scene.say(ReadLog("n3", first, 1))
            assert read.runs[0][0] == first
    assert len(bases) > 4


def test_a_segment_that_cannot_be_removed_stops_the_node(scene):
    scene.disk.fail("unlink", BROKEN)
    with pytest.raises(StorageError):
        scene.say(CompactLog(15))


def test_config_entries_are_recovered_from_a_compacted_log():
    scene = grown(10)
    config = (11, 1, 1, b"members", True)
    scene.say(Append(11, None, (config,), (), None), *(large(index) for index in range(12, 31)))
    assert scene.recover().configs == (config,)
    compact(scene, 10)
    scene.restart(2)
    assert scene.recover().configs == (config,)
    compact(scene, 25)
    assert scene.recover().configs == (), "only the snapshot has the membership now"


def test_the_tail_of_a_compacted_log_starts_after_its_base(monkeypatch):
    monkeypatch.setattr(module, "TAIL_BYTES", 1 << 40)
    scene = grown()
    compact(scene, 19)
    answer = scene.recover()
    assert answer.base[0] >= 18
    assert [batch[0] for batch in answer.tail] == list(range(answer.base[0] + 1, 21))
