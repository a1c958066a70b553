"""Simulated clients increment a counter, and their history shows a wrong result."""

import pytest

from zraft.sim.cluster import SimCluster
from zraft.sim.options import Options
from zraft.sim.runner import judge
from zraft.sim.transcript import Trace
from zraft.statemachine.txn_executor import _Execution

pytestmark = pytest.mark.slow


def run_history():
    cluster = SimCluster(1, Options(bootstrap_level=4, spares=0, fault_interval_ms=10**9, start_spread_us=100), Trace())
    cluster.begin()
    cluster.advance(2_000_000)
    for client in cluster.clients.values():
        client.stop()
    cluster.advance(200_000)
    return [operation for client in cluster.clients.values() for operation in client.history]


def test_increments_return_consecutive_numbers():
    history = run_history()
    totals = sorted(int(each.result) for each in history if each.op == "increment")
    assert len(totals) > 5 and totals == list(range(1, len(totals) + 1))
    assert judge(history, lambda: 0.0) == ("", "")


def test_an_increment_that_returns_the_old_value_is_detected(monkeypatch):
    increment = _Execution._increment
    monkeypatch.setattr(_Execution, "_increment", lambda *arguments: (increment(*arguments)[0] - 1,))
    assert "increment" in judge(run_history(), lambda: 0.0)[1]
