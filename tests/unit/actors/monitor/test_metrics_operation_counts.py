"""A node's figures count each write of a batch."""

import pytest

from tests.unit.actors.frontend_harness import CLUSTER, COMMAND, OK, READ, WRITE, FrontendHarness
from zraft.actors.monitor.metrics import expose
from zraft.diagnosis.rates import Interval
from zraft.messages import Endpoints, Responses
from zraft.protocol.codec import Op, pack_batch, pack_command
from zraft.protocol.limits import MAX_INTEGER
from zraft.protocol.wire.clients import ResponseStatus
from zraft.protocol.wire.operations import count_operations

SET, RENEW = (Op.SET, b"k", b"v"), (Op.RENEW, (7,))
BATCH = pack_batch(1, 1, 0, [SET] * 100)


@pytest.mark.parametrize(
    ("kind", "body", "count"),
    [
        (WRITE, pack_command(1, 1, 0, Op.SET, (b"k", b"v")), 1),
        (WRITE, pack_command(1, 1, 0, Op.DELETE, (b"k" * 500,)), 1),
        (WRITE, pack_batch(MAX_INTEGER, MAX_INTEGER - 300, MAX_INTEGER - 301, [SET] * 256), 256),
        (COMMAND, pack_batch(1, 1, 0, [RENEW] * 3), 3),
        (READ, BATCH, 1),
        (WRITE, pack_batch(1, 1, 0, []), 1),
        (WRITE, pack_batch(1, 1, 0, [SET] * 257), 1),
        (WRITE, BATCH[:3], 1),
        (WRITE, b"", 1),
    ],
    ids=["set", "delete", "largest", "renewals", "read", "empty batch", "too many", "truncated", "empty"],
)
def test_only_a_valid_batch_counts_as_several_operations(kind, body, count):
    assert count_operations(kind, body) == count


def finish_a_batch(scene, status):
    scene.ask((1, WRITE, BATCH))
    assert scene.actor.status()["client_pending"] == 100
    scene.context.clock.now_ms += 7
    scene.say("applier", Responses(((scene.actor.pending.last_token, status, b""),)))
    assert scene.actor.status()["client_pending"] == 0
    return scene.actor.status()


def test_rates_and_metrics_count_each_write_with_the_latency_of_its_batch():
    status = finish_a_batch(FrontendHarness(), OK)
    writes = Interval({}, status, 1).writes
    assert (writes.total, writes.mean_ms) == (100, 7)
    assert 'zraft_requests_total{kind="write",outcome="ok"} 100' in expose(status).splitlines()


def test_a_redirected_batch_is_no_throughput():
    status = finish_a_batch(FrontendHarness(), ResponseStatus.NOT_LEADER)
    assert (Interval({}, status, 1).writes.total, status["refusals"]["not_leader"]) == (0, 100)


def test_each_write_of_a_batch_that_is_rejected_on_arrival_counts():
    scene = FrontendHarness()
    scene.say("consensus", Endpoints((), 5))
    scene.ask((1, CLUSTER, b"another"), (2, WRITE, BATCH))
    scene.port.surplus_connections = {b"late"}
    scene.ask((1, WRITE, BATCH), client=b"late")
    refusals = scene.actor.status()["refusals"]
    assert (refusals["other_cluster"], refusals["surplus_connection"]) == (100, 100)
