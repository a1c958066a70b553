"""zraft-cli top: rates and latencies between two refreshes, problems, and quitting."""

import os
import pty
import socket
import subprocess
import sys
import termios

import pytest

from tests.wording import mentions
from zraft.bus.latencies import Latencies
from zraft.cli.client_commands.monitoring.top import quantile, render
from zraft.diagnosis import ClusterView
from zraft.diagnosis.rates import LatencyCounts

HERE, THERE = "tcp://127.0.0.1:7101", "tcp://127.0.0.1:7102"


def node(name, endpoint, writes, took_ms, **fields):
    times = Latencies()
    times.add(took_ms, writes)
    return {
        "node": name,
        "endpoint": endpoint,
        "role": "leader",
        "leader": "n1",
        "term": 3,
        "commit_index": 50,
        "last_applied": 50,
        "keys": 1234,
        "revision": 40,
        "client_pending": 2,
        "requests": {"write": {"ok": times.report()}},
        "log_write_times": times.report(),
        "actors": {"applier": {"incarnation": 3}, "consensus": {"incarnation": 1}},
        "members": [{"id": "n1", "client": HERE, "role": "voter"}, {"id": "n2", "client": THERE, "role": "voter"}],
        **fields,
    }


def test_rates_cover_the_time_since_the_last_refresh():
    before, now = node("n1", HERE, 100, 4), node("n1", HERE, 300, 4)
    title, _, columns, row, *_ = render(ClusterView([now]), {"n1": before}, 2.0)
    assert title == "zraft: leader n1, term 3, 1,234 keys, revision 40"
    assert columns.split()[:3] == ["NODE", "ROLE", "WRITES/s"]
    assert row.split() == ["n1", "leader", "100", "0", "5", "5", "2", "0", "2", "-"]
    assert max(map(len, (title, columns, row))) <= 80


def test_a_follower_shows_the_reads_and_watches_that_it_serves():
    now = node("n2", THERE, 10, 4, role="follower", client_watches=1200)
    times = now["requests"]["write"]["ok"]
    now["requests"] = {"read_any": {"ok": times, "not_leader": times}}
    _, _, columns, row, *_ = render(ClusterView([now]), {"n2": node("n2", THERE, 0, 0)}, 2.0)
    cells = dict(zip(columns.split(), row.split(), strict=True))
    assert (cells["READS/s"], cells["WATCHES"]) == ("5", "1,200")
    assert len(columns) <= 80


def test_a_restarted_node_counts_from_zero():
    *_, row, _ = render(ClusterView([node("n1", HERE, 10, 4)]), {"n1": node("n1", HERE, 300, 4)}, 1.0)
    assert row.split()[2] == "10"


def test_a_restart_is_detected_although_the_new_total_is_higher():
    *_, row, _ = render(ClusterView([node("n1", HERE, 400, 4)]), {"n1": node("n1", HERE, 300, 40)}, 1.0)
    assert row.split()[2] == "400"


@pytest.mark.parametrize("change", [{"pid": 2}, {"actors": {"frontend": {"incarnation": 2}}}])
def test_a_restart_is_detected_although_no_counter_is_lower(change):
    process = {"pid": 1, "actors": {"frontend": {"incarnation": 1}}}
    before = node("n1", HERE, 300, 4, **process)
    *_, row, _ = render(ClusterView([node("n1", HERE, 400, 4, **(process | change))]), {"n1": before}, 1.0)
    assert row.split()[2] == "400"


def test_rejections_and_redirects_are_not_throughput():
    rejected = Latencies()
    rejected.add(900, 90)
    now = node("n1", HERE, 10, 4)
    outcomes = {**now["requests"]["write"], "busy": rejected.report(), "not_leader": rejected.report()}
    now["requests"] = {"write": outcomes, "read": outcomes}
    *_, row, _ = render(ClusterView([now]), {"n1": node("n1", HERE, 0, 0)}, 1.0)
    assert row.split()[2:5] == ["10", "10", "5"]


def test_problems_are_listed_by_node():
    silent = {"endpoint": THERE, "error": "no answer", "node": None}
    lines = render(ClusterView([node("n1", HERE, 0, 0, disk_full=True, loading=True), silent]), {}, 1.0)
    assert mentions(lines[-3], "! n1 ... full disk") and mentions(lines[-2], "! n1 ... loading")
    assert mentions(lines[-1], "! n2 ... not responding")
    assert render(ClusterView([silent]), {}, 1.0)[-1].startswith(f"! {THERE} is not responding: ")


def test_quantiles_are_bounds():
    times = Latencies()
    assert quantile(LatencyCounts.of(times.report()), 0.99) == "-"
    times.add(0, 98)
    times.add(30, 2)
    assert (quantile(LatencyCounts.of(times.report()), 0.5), quantile(LatencyCounts.of(times.report()), 0.99)) == (
        "<1",
        "50",
    )
    times.add(99_999, 1000)
    assert quantile(LatencyCounts.of(times.report()), 0.99) == ">10000"


def test_a_stalled_applier_is_not_shown_as_an_empty_store():
    stalled = node("n2", THERE, 0, 0, role="follower")
    for field in ("last_applied", "keys", "revision"):
        del stalled[field]
    title, _, _, row, *_ = render(ClusterView([stalled, node("n1", HERE, 0, 0)]), {}, 1.0)
    assert title.endswith("1,234 keys, revision 40")
    assert row.split()[7] == "-"
    assert render(ClusterView([stalled]), {}, 1.0)[0] == "zraft: leader n1, term 3"


def test_an_unreachable_cluster_is_not_shown_as_an_empty_store():
    assert (
        render(ClusterView([{"endpoint": HERE, "error": "timeout", "revision": None}]), {}, 1.0)[0]
        == "zraft: no leader, term -"
    )


@pytest.mark.slow
def test_q_quits_and_restores_the_terminal():
    code = "import fcntl, termios; fcntl.ioctl(0, termios.TIOCSCTTY, 0); from zraft.cli.main import main; main()"
    master, slave = pty.openpty()
    with open(master, "wb", 0) as keyboard, os.fdopen(slave), socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        command = [sys.executable, "-c", code, "-e", f"127.0.0.1:{unused.getsockname()[1]}", "top"]
        settings = termios.tcgetattr(master)
        keyboard.write(b"xq")
        subprocess.run(command, stdin=slave, stdout=slave, start_new_session=True, timeout=40, check=True)
        assert termios.tcgetattr(master) == settings
