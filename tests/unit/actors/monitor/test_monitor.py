"""The monitor serves health checks and metrics over HTTP from the status of the other actors."""

import os
import re
import resource
from contextlib import ExitStack, suppress

import pytest

from tests.unit.actors.monitor_harness import SOURCES, MonitorHarness
from tests.unit.fake_bus import run_batch
from tests.wording import mentions
from zraft.actors.monitor import metrics
from zraft.actors.monitor.actor import ANNOUNCE_MS, CATCH_UP_MS, MAX_REQUEST_BYTES, QUERY_INTERVAL_MS
from zraft.actors.monitor.metrics import expose
from zraft.bus.latencies import Latencies
from zraft.bus.status_gatherer import DISK_STATUS_TIMEOUT_MS, STATUS_TIMEOUT_MS
from zraft.messages import StatusResponse


@pytest.fixture
def scene():
    return MonitorHarness()


def test_an_up_to_date_node_with_a_leader_is_ready(scene):
    scene.get("/readyz")
    scene.say()
    assert scene.answer() == (200, "ok\n")


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ({"leader": None}, "no leader"),
        ({"role": "recovering"}, "loading"),
        ({"role": "damaged"}, "damaged"),
        ({"role": "removed"}, "not a member"),
        ({"role": "joining", "leader": None}, "to be added"),
        ({"caught_up": False, "leader_commit_index": 300}, "291 entries behind"),
        ({"loading": True}, "loading"),
        ({"disk_full": True}, "full disk"),
    ],
)
def test_an_unready_node_gives_the_reason_and_stays_live(scene, fields, reason):
    scene.get("/readyz")
    scene.say(**fields)
    status, text = scene.answer()
    assert (status, reason in text) == (503, True), text
    scene.get("/livez", 2)
    scene.say(**fields)
    assert scene.answer(2) == (200, "ok\n"), "a restart would not help"


@pytest.mark.parametrize(("voters", "is_outage"), [(2, True), (3, False), (4, False)])
def test_a_node_without_a_leader_claims_an_outage_only_if_the_others_are_no_quorum(scene, voters, is_outage):
    members = [{"id": f"n{number}", "role": "voter", "client": ""} for number in range(1, voters + 1)]
    scene.get("/readyz")
    scene.say(leader=None, members=members, term=7, last_index=9)
    status, text = scene.answer()
    assert status == 503 and text.startswith("no leader")
    assert ("reads and writes fail" in text) == is_outage


def test_the_metrics_identify_the_access_list_only_by_its_fingerprint():
    access = {"clients": 3, "fingerprint": "07c35be1a9d4", "trouble": "line 4: billing has no key"}
    text = expose({"node": "n1", "access": access})
    assert 'zraft_access_list_info{fingerprint="07c35be1a9d4"} 1\n' in text and "billing" not in text
    assert "zraft_access_list_info" not in expose({"node": "n1"})


def test_readiness_waits_for_the_commit_index_at_request_time(scene):
    scene.get("/readyz", 1)
    scene.say(commit_index=20)
    scene.wait(50)
    scene.say(commit_index=40, last_applied=19)
    assert scene.tcp.sent == []
    scene.wait(50)
    scene.say(commit_index=60, last_applied=20)
    assert scene.answer(1) == (200, "ok\n")


def test_a_node_whose_applier_lags_is_not_ready(scene):
    scene.get("/readyz")
    scene.say(commit_index=20)
    scene.wait(CATCH_UP_MS)
    scene.say(commit_index=20)
    status, text = scene.answer()
    assert status == 503 and mentions(text, "11 entries ... 2 s ... not applied")


def test_liveness_fails_for_a_hung_actor_but_not_for_a_hung_disk(scene):
    scene.get("/livez", 1)
    scene.say(silent=("log_writer",))
    scene.wait(DISK_STATUS_TIMEOUT_MS)
    assert scene.answer(1) == (200, "ok\n")
    scene.get("/livez", 2)
    scene.say(silent=("consensus",))
    scene.wait(STATUS_TIMEOUT_MS)
    status, text = scene.answer(2)
    assert status == 503 and mentions(text, "consensus ... not respond ... 2 s")


def test_metrics_use_the_previous_report_while_the_disk_is_busy(scene):
    for connection in (1, 2):
        scene.get("/metrics", connection)
        tokens = {message.token for _, message in scene.context.sent}
        scene.say(silent=("log_writer",))
        scene.wait(DISK_STATUS_TIMEOUT_MS)
        run_batch(
            scene.actor, *(("log_writer", StatusResponse(token, {"log_bytes": 70 + connection})) for token in tokens)
        )
    assert "zraft_log_bytes" not in scene.answer(1)[1]
    assert {"zraft_log_bytes 71", "zraft_disk_busy 1"} <= set(scene.answer(2)[1].splitlines())
    scene.get("/metrics", 3)
    scene.say(log_bytes=80)
    assert {"zraft_log_bytes 80", "zraft_disk_busy 0"} <= set(scene.answer(3)[1].splitlines())


def test_a_status_request_is_resent_to_a_restarted_actor(scene):
    scene.get("/livez")
    scene.say(silent=("applier",))
    scene.actor.on_neighbour_restarted("applier")
    scene.say()
    assert scene.answer() == (200, "ok\n")


def test_metrics_have_help_type_and_values():
    times = Latencies()
    times.add(3, 4)
    times.add(20_000)
    scene = MonitorHarness()
    scene.get("/metrics?name=x")
    scene.say(log_write_times=times.report(), actors={"applier": {"incarnation": 3, "queue": 7, "stalled": False}})
    status, text = scene.answer()
    assert status == 200
    for line in (
        "# HELP zraft_has_leader 1 if the node has a leader with a quorum, else 0.",
        "# TYPE zraft_has_leader gauge",
        "zraft_has_leader 1",
        'zraft_actor_restarts_total{actor="applier"} 2',
        'zraft_actor_queue_messages{actor="applier"} 7',
        'zraft_fsync_duration_seconds_bucket{le="0.002"} 0',
        'zraft_fsync_duration_seconds_bucket{le="0.005"} 4',
        'zraft_fsync_duration_seconds_bucket{le="+Inf"} 5',
        "zraft_fsync_duration_seconds_sum 20.012",
        "zraft_fsync_duration_seconds_count 5",
    ):
        assert line in text.splitlines(), line
    assert "zraft_keys" not in text, "no actor reported this field"
    names = re.findall(r"^# TYPE (\S+) (\S+)", text, re.M)
    assert len(names) == len(set(names)), "each once"
    assert all(name.endswith("_total") == (kind == "counter") for name, kind in names)


def test_unknown_paths_and_methods_are_rejected(scene):
    scene.get("/", 1)
    assert scene.answer(1)[0] == 404
    scene.get("/metrics", 2, "POST")
    assert scene.answer(2)[0] == 405
    scene.get("/metrics", 3, "HEAD")
    scene.say()
    [(_, head)] = [item for item in scene.tcp.sent if item[0] == 3]
    assert head.endswith(b"\r\n\r\n"), "HEAD gets no body"


def test_a_request_may_be_fragmented_but_has_a_size_limit(scene):
    scene.send(b"GET /li")
    scene.send(b"vez HTTP/1.1\r\n\r")
    scene.send(b"\n")
    scene.say()
    assert scene.answer() == (200, "ok\n")
    scene.send(b"x" * (MAX_REQUEST_BYTES + 1), 2)
    status, text = scene.answer(2)
    assert status == 431 and mentions(text, f"request ... {MAX_REQUEST_BYTES} bytes")
    scene.send(b"", 3)
    assert 3 in scene.tcp.finished
    assert (scene.actor.requests, scene.actor.asked) == ({}, set())


@pytest.mark.parametrize("request_bytes", [b"GET /livez\n\n", b"GET /livez HTTP/1.0\r\n\r\n", b"GET /livez"])
def test_a_half_closed_connection_still_gets_its_response(scene, request_bytes):
    """As `printf 'GET /livez\\n\\n' | nc -N HOST PORT` does."""
    scene.send(request_bytes)
    scene.send(b"")
    assert scene.tcp.finished == []
    scene.say()
    assert scene.answer() == (200, "ok\n")


def test_concurrent_requests_share_one_status_query(scene):
    for connection in range(200):
        scene.send(b"GET %s HTTP/1.1\r\n\r\n" % (b"/readyz", b"/metrics")[connection % 2], connection)
    assert len(scene.context.sent) == len(SOURCES), "for the first"
    scene.say(commit_index=20)
    scene.wait(QUERY_INTERVAL_MS)
    assert len(scene.context.sent) == len(SOURCES), "for all the others"
    scene.say(last_applied=20)
    assert {scene.answer(connection)[0] for connection in range(200)} == {200}


def test_the_metrics_name_the_problems_that_health_reports(scene):
    scene.get("/metrics")
    scene.say(disk_full=True, store_bytes=90, quota_bytes=100)
    values = dict(re.findall(r'zraft_problem{problem="(\w+)"} (\d)', scene.answer()[1]))
    assert {name for name, value in values.items() if value == "1"} == {"disk_full", "quota_nearly_full"}
    assert values["stalled"] == "0"


def test_unapplied_entries_are_never_negative(scene):
    scene.get("/metrics")
    scene.say(commit_index=9, last_applied=12)
    assert "zraft_unapplied_entries 0" in scene.answer()[1].splitlines()


def test_a_recovering_node_reports_no_leader(scene):
    scene.get("/metrics")
    asked = [(name, message.token) for name, message in scene.context.taken()]
    run_batch(scene.actor, *((name, StatusResponse(token, {"role": "recovering"})) for name, token in asked))
    assert {"zraft_has_leader 0", "zraft_is_leader 0"} <= set(scene.answer()[1].splitlines())


def test_the_service_manager_is_notified_of_readiness_and_changes():
    said = []
    scene = MonitorHarness(said.append)
    for fields in (
        {"role": "recovering"},
        {"role": "follower", "loading": True},
        {"role": "follower", "leader": None},
        {"role": "leader"},
        {"role": "leader"},
    ):
        scene.wait(ANNOUNCE_MS)
        scene.say(**fields)
    loading, leaderless, leading = said
    assert loading == "STATUS=n1 is loading its data"
    assert leaderless.startswith("READY=1\nSTATUS=no leader")
    assert leading == "READY=1\nSTATUS=leader"


def test_file_descriptor_exhaustion_shows_in_the_metrics():
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    with ExitStack() as files:
        resource.setrlimit(resource.RLIMIT_NOFILE, (64, limits[1]))
        try:
            with suppress(OSError):
                while True:
                    files.enter_context(open(os.devnull))
            lines = expose({}).splitlines()
        finally:
            resource.setrlimit(resource.RLIMIT_NOFILE, limits)
    assert {"process_open_fds 64", "process_max_fds 64"} <= set(lines)


@pytest.mark.skipif(not os.path.exists("/proc/self/stat"), reason="needs /proc")
def test_the_start_time_does_not_move_with_a_step_of_the_clock(monkeypatch):
    def start_time():
        return next(line for line in expose({}).splitlines() if line.startswith("process_start_time_seconds "))

    def read_text(path, real=metrics.Path.read_text):
        return real(path).replace("btime 1", "btime 2")

    before = start_time()
    monkeypatch.setattr(metrics.Path, "read_text", read_text)
    monkeypatch.setattr("time.time", lambda: 1.0)
    assert start_time() == before and float(before.split()[1]) > 1e9


@pytest.mark.parametrize(
    ("sum_ms", "seconds"), [(0, "0"), (123_456_701, "123456.701"), (10**13 + 1, "10000000000.001")]
)
def test_histogram_sums_keep_millisecond_precision(sum_ms, seconds):
    times = Latencies()
    times.add(sum_ms)
    assert f"zraft_fsync_duration_seconds_sum {seconds}" in expose({"log_write_times": times.report()}).splitlines()
