"""The progress of a run, on a terminal and in a log."""

import sys
from types import SimpleNamespace

from zraft.chaos.injector import Injected
from zraft.chaos.live import LiveView
from zraft.chaos.runner import RunProgress
from zraft.chaos.watch import Leadership

FAULTS = [Injected("partitions", "isolate", (f"n{number}",), 1.0) for number in range(9)]
NOW = RunProgress(5.0, "faults", Leadership(3, "n1"), {"ok": 7}, FAULTS, 12)


def test_terminal_display_is_redrawn_in_place(monkeypatch, capsys):
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True)
    monkeypatch.setenv("COLUMNS", "40")
    view = LiveView(10.0)
    view.show(NOW)
    first = capsys.readouterr().err
    lines = first.replace("\x1b[K", "").splitlines()
    assert lines[0] == f"[{'#' * 15}{' ' * 15}]" and "n1 leads in term 3" in lines
    assert max(map(len, lines)) < 40, "lines must not wrap"
    view.show(NOW)
    assert capsys.readouterr().err == f"\x1b[{len(lines)}A{first}"


def test_redirected_output_gets_a_line_every_few_seconds(capsys):
    view = LiveView(10.0)
    for at_s in (0.0, 1.0, 2.0, 6.0):
        view.show(NOW._replace(at_s=at_s))
    view.show(NOW._replace(at_s=6.1, phase="healing"))
    lines = capsys.readouterr().err.splitlines()
    assert [line.split()[0] for line in lines] == ["0.0/10", "6.0/10", "6.1/10"]


def test_the_rate_counts_only_successes(monkeypatch, capsys):
    clock = SimpleNamespace(monotonic=lambda: 0.0)
    monkeypatch.setattr("zraft.chaos.live.time", clock)
    view = LiveView(10.0)
    clock.monotonic = lambda: 2.0
    view.show(NOW._replace(outcomes={"ok": 8, "fail": 100, "unknown": 10}))
    assert "  4 ok/s (8 ok, 10 unknown)" in capsys.readouterr().err
