"""A new fake client for each test of a program."""

import signal
from types import SimpleNamespace

import pytest

from tests.unit.cli.fake_client import FakeClient, report


@pytest.fixture
def client(monkeypatch):
    """The class that the programs use as their client, with no data and two healthy nodes, of which n1 leads."""
    reports = [report("n1", 1, role="leader"), report("n2", 2)]
    lists = {name: [] for name in ("made_with", "transfers", "faults", "changes", "script", "asked_all", "watched")}
    fresh = {"data": {}, "reports": reports, "error": None, **lists}
    fake = type("Fake", (FakeClient,), fresh)
    monkeypatch.setattr("zraft.client.sync.Client", fake)
    monkeypatch.delenv("ZRAFT_ENDPOINTS", raising=False)
    return fake


@pytest.fixture(autouse=True)
def hang_up():
    """The programs leave SIGHUP alone where it is ignored, and `nohup` has the tests ignore it."""
    before = signal.signal(signal.SIGHUP, signal.SIG_DFL)
    yield
    signal.signal(signal.SIGHUP, before)


@pytest.fixture
def terminal(monkeypatch):
    """A function that makes modules of zraft.cli take the standard streams for a terminal."""
    stream = SimpleNamespace(isatty=lambda: True)

    def use(*modules):
        for module in modules:
            streams = SimpleNamespace(stdin=stream, stdout=stream, stderr=stream)
            monkeypatch.setattr(f"zraft.cli.{module}.sys", streams)

    return use
