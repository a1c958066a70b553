"""The leader's monitor adds the applier's report on queues to a scrape, which never depends on that report."""

import shutil
import subprocess

import pytest

from tests.unit.actors.monitor_harness import MonitorHarness
from tests.unit.fake_bus import run_batch
from zraft.actors.monitor.metrics import expose
from zraft.actors.monitor.queue_metrics import (
    MAX_LABEL_LENGTH,
    MAX_REPORT_AGE_MS,
    OTHERS,
    SURVEY_WAIT_MS,
    label_of,
    queue_metrics,
)
from zraft.bus.status_gatherer import STATUS_TIMEOUT_MS
from zraft.messages import QueueReport, QueueRow, SurveyQueues

MAIL = QueueRow(b"mail", 5_003, 7, 3, 14, 2, 61_250, 45_500, 6, 612_500)
REPORT = QueueReport((MAIL,), (QueueRow(b"", dead=9),), 207, 5_000)
HOSTILE = [b"", b'a"} 1\nzraft_has_leader{x="', b"\xff", b"\\xff", b"\xc3\xbf", b"\x1b[2J\r\0", OTHERS.encode()]
HOSTILE += [b"\\", "\u2028".encode(), b"x" * 900 + b"1", b"x" * 900 + b"2", b"\xff" * 900]


@pytest.fixture
def scene():
    return MonitorHarness()


def scrape(scene, connection=1, **fields):
    """Start a scrape, and return whether it has started a survey."""
    scene.get("/metrics", connection)
    scene.say(**{"role": "leader", **fields})
    return [(to, type(message)) for to, message in scene.context.taken()] == [("applier", SurveyQueues)]


def queue_lines(scene, connection=1):
    status, body = scene.answer(connection)
    assert status == 200
    return [line for line in body.splitlines() if line.startswith("zraft_queue")]


def test_concurrent_and_frequent_scrapes_share_a_survey(scene):
    assert [scrape(scene, 1), scrape(scene, 2)] == [True, False]
    run_batch(scene.actor, ("applier", REPORT))
    assert not scrape(scene, 3)
    assert queue_lines(scene, 1) == queue_lines(scene, 2) == queue_lines(scene, 3)
    assert {
        "zraft_queues 207",
        'zraft_queue_jobs{queue="mail",state="waiting"} 5003',
        'zraft_queue_jobs{queue="mail",state="delayed"} 7',
        'zraft_queue_jobs{queue="mail",state="claimed"} 3',
        'zraft_queue_jobs{queue="mail",state="dead"} 14',
        'zraft_queue_jobs{queue="(other queues)",state="dead"} 9',
        'zraft_queue_waiting_clients{queue="mail"} 2',
        'zraft_queue_oldest_due_seconds{queue="mail"} 61.25',
        'zraft_queue_wait_seconds{queue="mail"} 45.5',
        'zraft_queue_failing_jobs{queue="mail"} 6',
        'zraft_queue_failing_seconds{queue="mail"} 612.5',
    } <= set(queue_lines(scene))
    scene.wait(REPORT.reuse_ms)
    assert scrape(scene, 4)


def test_a_scrape_without_a_new_report_uses_the_previous_one_for_a_while(scene):
    run_batch(scene.actor, ("applier", REPORT))
    for connection, (pause_ms, has_queues) in enumerate([(REPORT.reuse_ms, True), (MAX_REPORT_AGE_MS, False)]):
        scene.wait(pause_ms)
        assert scrape(scene, connection)
        scene.wait(SURVEY_WAIT_MS)
        assert bool(queue_lines(scene, connection)) == has_queues


def test_a_former_leader_exports_no_queues(scene):
    run_batch(scene.actor, ("applier", REPORT))
    assert not scrape(scene, role="follower")
    assert queue_lines(scene) == []


def test_a_scrape_does_not_wait_twice_for_a_silent_applier(scene):
    scrape(scene, silent=["applier"])
    scene.wait(STATUS_TIMEOUT_MS)
    assert queue_lines(scene) == []


def test_readiness_does_not_wait_for_a_survey(scene):
    assert scrape(scene)
    scene.get("/readyz", 2)
    scene.say(role="leader")
    assert scene.answer(2) == (200, "ok\n")


def test_any_name_gets_a_short_printable_label_of_its_own():
    labels = [*map(label_of, HOSTILE), OTHERS]
    assert len(set(labels)) == len(labels)
    assert all(label.isprintable() and 0 < len(label) < MAX_LABEL_LENGTH + 20 for label in labels)
    assert label_of("shop/größe 1".encode()) == "shop/größe 1"


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("promtool"), reason="needs promtool, which comes with Prometheus")
def test_prometheus_parses_any_name():
    text = expose({}, queue_metrics(REPORT._replace(rows=tuple(map(QueueRow, HOSTILE))), shows_names=True))
    assert "\nzraft_has_leader{" not in text
    checked = subprocess.run(["promtool", "check", "metrics"], input=text.encode(), capture_output=True)
    assert checked.returncode == 0, checked.stderr
