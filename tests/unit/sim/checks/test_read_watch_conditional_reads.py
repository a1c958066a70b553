"""The check of a conditional read applies only if the client has used the conditional response."""

from math import inf

import pytest

from zraft.client.core.reads import term_check
from zraft.sim.checks.read_watch import ConditionalReadChecker
from zraft.sim.cluster import SimCluster
from zraft.sim.options import Options
from zraft.sim.transcript import Trace
from zraft.sim.violation import Violation

HOP_US = 500
"""An ordinary read takes four hops, and a conditional one two."""
OPTIONS = Options(
    clients=1,
    client_window=1,
    read_ratios=(1.0,),
    think_ms=5,
    delay_us=(HOP_US, HOP_US),
    actor_delay_us=1,
    first_fault_ms=10**9,
)


@pytest.fixture
def retry_as_conditional(monkeypatch):
    """Return a function that retries an ordinary read after some time, at a leader whose read index is then too low."""
    cluster = SimCluster(1, OPTIONS, Trace())
    cluster.begin()
    client, served = cluster.clients["c1"], []
    leave = ConditionalReadChecker.leave

    def leave_too_low(self, name, request_id, read_index):
        served.append(request_id)
        leave(self, name, request_id, 0)

    def wait_for(condition, step_us):
        for _ in range(10_000):
            if condition():
                return
            cluster.advance(step_us)
        pytest.fail("timed out")

    def retry(after_us):
        wait_for(lambda: client.acknowledged > 2 * term_check.WORTHWHILE_READS and not client.open_operations, HOP_US)
        monkeypatch.setattr(term_check, "WORTHWHILE_READS", inf)
        wait_for(lambda: client.open_operations, 10)
        [[call]] = (pending.calls for pending in client.open_operations.values())
        client.stop()
        cluster.advance(after_us)
        monkeypatch.setattr(term_check, "WORTHWHILE_READS", 0)
        monkeypatch.setattr(ConditionalReadChecker, "leave", leave_too_low)
        client._core._failover.reroute(call.link)
        client._wake()
        wait_for(lambda: call.done, 10)
        assert served == [call.request_id]
        return client.history[-1]

    return retry


def test_a_late_response_to_the_ordinary_attempt_is_no_violation(retry_as_conditional):
    assert retry_as_conditional(after_us=int(2.5 * HOP_US)).outcome == "ok"


def test_a_conditional_response_to_the_retry_is_checked(retry_as_conditional):
    with pytest.raises(Violation, match="accepted a read at index 0"):
        retry_as_conditional(after_us=10)
