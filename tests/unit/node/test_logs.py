"""Log rate limiting and formatting."""

import json
import logging
import os
import re
import subprocess
import sys
import tracemalloc

import pytest

from zraft.auth import audit
from zraft.node import logs


@pytest.fixture
def clock(monkeypatch):
    now = [1000.0]
    monkeypatch.setattr(logs.time, "monotonic", lambda: now[0])
    return now


def record(text, level=logging.INFO):
    return logging.LogRecord("zraft.x", level, "", 0, "%s", (text,), None)


@pytest.mark.slow
def test_repeated_lines_are_suppressed_and_counted(clock):
    keep = logs.RepeatFilter().filter
    kept = []
    for number in range(4 * 3600):  # four a second for an hour
        line = record(f"asks for pre-votes for term {number}")
        if keep(line):
            kept.append(line.getMessage())
        clock[0] += 0.25
    assert len(kept) < logs.BURST_LINES + 10
    assert kept[0] == "asks for pre-votes for term 0"
    assert re.fullmatch(r"asks for pre-votes for term \d+ \(\d+ similar lines suppressed\)", kept[-1])
    assert keep(record("another line")) and keep(record("asks for pre-votes for term 1", logging.DEBUG))


def test_the_rate_limit_resets_after_a_quiet_period(clock):
    keep = logs.RepeatFilter().filter
    assert [keep(record("n1 leads")) for _ in range(logs.BURST_LINES + 1)] == [True] * logs.BURST_LINES + [False]
    clock[0] += 10 * logs.FIRST_PAUSE_SECONDS
    assert all(keep(record("n2 leads")) for _ in range(logs.BURST_LINES))


def test_times_have_their_zone():
    line = logs.Formatter("%(asctime)s %(message)s").format(record("x"))
    assert re.fullmatch(r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d\.\d{3}[+-]\d\d:\d\d x", line)


def test_json_has_each_event_on_a_line_with_the_same_fields():
    event = record("n2 leads", logging.WARNING)
    try:
        raise ValueError("x")
    except ValueError:
        event.exc_info = sys.exc_info()
    line = logs.JsonFormatter("n1").format(event)
    fields = json.loads(line)
    assert "\n" not in line and "ValueError: x" in fields.pop("error") and fields.pop("time")
    assert fields == {"level": "warning", "node": "n1", "source": "zraft.x", "message": "n2 leads"}


@pytest.mark.parametrize(("level", "priority"), [(10, 7), (20, 6), (25, 6), (30, 4), (40, 3), (50, 2)])
def test_every_journal_line_of_a_record_has_its_priority(tmp_path, monkeypatch, level, priority):
    event = record("first\nsecond", level)
    event.exc_info = (ValueError, ValueError("x"), None)
    with open(tmp_path / "journal", "w") as journal, open(tmp_path / "file", "w") as other:
        file = os.fstat(journal.fileno())
        monkeypatch.setenv("JOURNAL_STREAM", f"{file.st_dev}:{file.st_ino}")
        for stream in (journal, other):
            logs.handler_for(stream).emit(event)
    lines = ["first", "second", "ValueError: x"]
    assert (tmp_path / "journal").read_text().splitlines() == [f"<{priority}>{line}" for line in lines]
    assert (tmp_path / "file").read_text().splitlines() == lines


def test_a_full_pipe_drops_whole_lines_instead_of_blocking():
    reading, writing = os.pipe()
    with open(reading, "rb", buffering=0) as reader, open(writing, "w") as stream:
        handler = logs.NonBlockingHandler(stream)
        for _ in range(200):
            handler.emit(record("x" * 10_000))
        text = reader.read(1 << 21)
        handler.emit(record("next"))
        *lines, last = (text + reader.read(1 << 21)).decode().splitlines()
    assert set(lines) == {"x" * 10_000}
    assert last == f"next ({200 - len(lines)} lines dropped: stderr was full)"


@pytest.mark.slow
def test_audit_records_outlast_a_full_pipe_within_a_bound(monkeypatch):
    monkeypatch.setattr(logs, "MAX_UNWRITTEN_BYTES", 23_000)
    reading, writing = os.pipe()
    with open(reading, "rb", buffering=0) as reader, open(writing, "w") as stream:
        handler = logs.NonBlockingHandler(stream)
        for _ in range(200):
            handler.emit(record("x" * 10_000))
        for number in range(9_000):
            handler.emit(logging.LogRecord(audit.log.name, logging.INFO, "", 0, "audit: %d;", (number,), None))
        text = reader.read(1 << 21)
        handler.flush()
        numbers = re.findall(rb"audit: (\d+);", text + reader.read(1 << 21))
    assert list(map(int, numbers)) == list(range(len(numbers))) and 1_000 < len(numbers) < 3_000


def test_an_audit_record_does_not_copy_those_that_wait():
    """The frontend would spend seconds on that, while hundreds of clients are denied and nobody reads stderr."""
    line = logging.LogRecord(audit.log.name, logging.INFO, "", 0, "x" * 9_001, (), None)
    reading, writing = os.pipe()
    with open(reading, "rb"), open(writing, "w") as stream:
        handler = logs.NonBlockingHandler(stream)
        tracemalloc.start()
        try:
            for _ in range(370):
                handler.emit(line)
            waiting_bytes, peak_bytes = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
    assert 2_000_000 < waiting_bytes <= peak_bytes < 1.5 * waiting_bytes


WHILE_RELOADING = """
import sys, threading
from zraft.auth.audit import log
from zraft.node.logs import configure_logging

sys.setswitchinterval(0.00001)
as_json = sys.argv[1] == "json"
configure_logging("n1", "error", as_json)
writer = threading.Thread(target=lambda: [log.info("audit: %d `zraft-cli status`", number) for number in range(1300)])
writer.start()
while writer.is_alive():
    configure_logging("n1", "error", as_json, replace=True)
"""


@pytest.mark.slow
@pytest.mark.parametrize("form", ["text", "json"])
def test_no_level_repetition_or_reload_drops_an_audit_record(tmp_path, form):
    with open(tmp_path / "log", "w") as file:
        subprocess.run([sys.executable, "-c", WHILE_RELOADING, form], stderr=file, env={"PATH": ""}, check=True)
    numbers = re.findall(r"audit: (\d+) `zraft-cli status`", (tmp_path / "log").read_text())
    assert list(map(int, numbers)) == list(range(1300))
