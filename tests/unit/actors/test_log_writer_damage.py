"""The log writer with a log that it cannot open or read."""

import pytest

from tests.unit.actors.log_writer_harness import FULL, LogWriterHarness
from tests.unit.fake_bus import FakeContext
from tests.wording import mentions
from zraft.actors.log_writer import LogWriter
from zraft.bus.actor import RestartActor
from zraft.errors import NodeMustStop
from zraft.messages import Append, ReadLog
from zraft.storage.errors import DiskFull
from zraft.storage.repairs import Repairs

FIRST = "/data/0000000000000001.wal"


@pytest.fixture
def scene():
    """A log of two entries, the first of which is in a sealed segment."""
    scene = LogWriterHarness()
    for index in (1, 2):
        scene.say(Append(index, None, ((index, 1, 1, b"x" * 40_000, False),), (), None))
    return scene


def test_a_read_of_a_missing_segment_reports_the_damage(scene):
    scene.disk.unlink(FIRST)
    [(to, response)] = scene.say(ReadLog("n2", 1, 100))
    assert (to, response.peer, response.first_index, response.runs) == ("consensus", "n2", 1, ())
    assert mentions(response.damage, "0000000000000001.wal ... missing")


def test_damage_found_during_recover_restarts_the_actor(scene):
    scene.disk.unlink(FIRST)
    with pytest.raises(RestartActor, match="missing"):
        scene.recover()


def test_without_repairs_a_log_that_cannot_be_opened_stops_the_node(scene):
    scene.disk.unlink(max(path for path in scene.disk.names if path.endswith(".wal")))
    with pytest.raises(NodeMustStop, match="missing"):
        scene.restart(3)


def test_a_full_disk_with_nothing_to_remove_is_reported_at_the_start(scene, caplog):
    def open_log():
        raise DiskFull(str(FULL))

    repairs = Repairs(scene.disk, "/data", lambda: 78, lambda: 0, 3)
    with pytest.raises(DiskFull):
        LogWriter(FakeContext("log_writer"), open_log, repairs).on_start()
    assert "removed" not in caplog.text
