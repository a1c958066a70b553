"""A client keeps working under overload, and recovers as soon as it ends. The times are virtual."""

from contextvars import copy_context
from itertools import count

import pytest

from tests.unit.client.queueing_node import CALLS_PER_SCAN, SCANNED, QueueingNode
from tests.unit.client.scripted_cluster import A, B, C
from zraft import OutcomeUnknown, Unavailable
from zraft.client import requests
from zraft.client.core.leases.renewals import renew
from zraft.client.core.overload.throttles import Throttles
from zraft.client.core.request_types import Origin
from zraft.client.pages import PAGE_BYTES, page_request, read_pages, read_values
from zraft.client.values import Entries
from zraft.flow import limits
from zraft.flow.callers import CALLER
from zraft.protocol.kinds import RequestKind
from zraft.protocol.txn_schema import Read

WRITE, READ = requests.set_key("k", "v"), requests.get_value(b"k")
LOADS = {
    "small writes": WRITE,
    "large writes": requests.set_key("k", bytes(20_000)),
    "reads": READ,
    "stale reads": READ._replace(kind=RequestKind.READ_HERE),
}


def range_of(prefix):
    return page_request(Read(prefix, prefix + b"~"), 0, PAGE_BYTES, 0, False)


def overloaded(request=WRITE, capacity=30, **options):
    node = QueueingNode(capacity, **options)
    node.offer(request, 0.5, 2)
    node.offer(request, 2, 30)
    return node


def errors(node, since=0.0):
    return [each.error for each in node.ended if each.error is not None and each.began >= since]


@pytest.mark.sample(4)
@pytest.mark.slow
@pytest.mark.parametrize(("clients", "capacity"), [(1, 30), (4, 30), (40, 60)])
@pytest.mark.parametrize("load", LOADS)
def test_the_capacity_is_used_and_the_backlog_ends_with_the_overload(load, clients, capacity):
    node = overloaded(LOADS[load], capacity, clients=clients)
    assert min(node.offer(LOADS[load], 2, 5) for _ in range(3)) > 0.8
    calm_at = node.now + 5
    node.offer(LOADS[load], 0.5, 20)
    assert not errors(node, calm_at)
    node.run(10)
    assert not any(core._throttles.active for core in node.cores)


@pytest.mark.slow
@pytest.mark.parametrize(("clients", "load", "nodes_used"), [(1, 2, 1), (1, 5, 1), (8, 5, 2)])
def test_clients_that_spread_use_the_capacity_of_their_nodes(clients, load, nodes_used):
    node = QueueingNode(10, clients, endpoints=(A, B, C))
    node.is_crowded = True
    node.offer(READ, load, 100)
    assert min(node.offer(READ, load, 10) for _ in range(5)) > 0.8 * nodes_used
    assert any(core._spread.home.link for core in node.cores) or clients == 1


@pytest.mark.sample(1)
@pytest.mark.slow
@pytest.mark.parametrize(("clients", "capacity"), [(1, 100), (4, 100), (40, 100)])
def test_the_first_write_of_a_batch_is_not_taken_for_a_lone_one(clients, capacity):
    node = QueueingNode(capacity, clients)
    node.has_batches = True
    node.offer(WRITE, 2, 30)
    assert min(node.offer(WRITE, 2, 5) for _ in range(3)) > 0.8


def test_writes_keep_their_order_when_unsent_ones_return_to_the_throttle(monkeypatch):
    monkeypatch.setattr(limits, "MAX_IN_FLIGHT", 8)
    node, numbers = QueueingNode(30), count()
    node.offer(lambda: node.submit(requests.set_key("k", str(next(numbers)))), 2, 25)
    applied = [int(command[1][1]) for command in node.executed]
    assert applied == sorted(applied) and len(applied) < next(numbers) - 200


def test_a_queue_that_is_entirely_in_the_client_is_shortened(monkeypatch):
    monkeypatch.setattr(limits, "MAX_IN_FLIGHT", 8)
    assert overloaded().offer(WRITE, 2, 5) > 0.8


@pytest.mark.parametrize("options", [{"round_trip": 0.3}, {"commit_seconds": 1.0}])
def test_a_long_link_or_a_slow_disk_is_not_taken_for_a_queue(options):
    assert overloaded(**options).offer(WRITE, 2, 15) > 0.7


def test_a_short_timeout_keeps_the_queue_shorter():
    node = QueueingNode(30, clients=4)
    node.offer(WRITE, 2, 10, timeout=1)
    assert node.offer(WRITE, 2, 10, timeout=1) > 0.8


def test_a_dropped_write_is_never_applied_and_the_others_keep_their_order():
    node, numbers, outcomes = QueueingNode(30), count(), {}

    def write():
        number = next(numbers)
        node.submit(requests.set_key("k", str(number)), then=lambda error: outcomes.update({number: error}))

    node.offer(write, 2, 40)
    node.run(20)
    applied = [int(command[1][1]) for command in node.executed]
    assert applied == sorted(set(applied))
    assert applied == [number for number, error in sorted(outcomes.items()) if not isinstance(error, Unavailable)]
    unsent = {str(error) for error in outcomes.values() if isinstance(error, Unavailable)}
    assert unsent and all("the cluster is overloaded" in text and "not applied" in text for text in unsent)


def test_a_read_that_is_not_sent_names_the_overload():
    texts = {str(each).partition(", or the link")[0] for each in errors(overloaded(READ))}
    assert "get: timed out before it was sent, because the cluster is overloaded" in texts
    assert "get: not sent, because the cluster is overloaded" in texts


@pytest.mark.slow
@pytest.mark.parametrize(("load", "warm_up_seconds"), [(1.2, 50), (5, 40)])
def test_a_slight_or_a_severe_overload_uses_the_capacity_for_as_long_as_it_lasts(load, warm_up_seconds):
    node = QueueingNode(15)
    node.jitter = 0.5
    node.offer(WRITE, load, warm_up_seconds)
    assert min(node.offer(WRITE, load, 15) for _ in range(4)) > 0.8


def test_a_failover_while_the_backlog_drains_does_not_close_the_throttle():
    node = QueueingNode(30, endpoints=(A, B))
    node.offer(WRITE, 2, 16)
    node.fail_over(0.3)
    node.offer(WRITE, 2, 25)
    assert node.offer(WRITE, 2, 5) > 0.8


@pytest.mark.parametrize("request_", [WRITE, READ], ids=["writes", "reads"])
def test_a_light_caller_of_a_shared_client_does_not_wait_behind_a_heavy_one(request_):
    node, outcomes = overloaded(request_), []

    def call_lightly():
        CALLER.set("light")
        node.submit(request_, timeout=2, then=outcomes.append)

    for _ in range(40):
        copy_context().run(call_lightly)
        node.offer(request_, 2, 0.5)
    node.run(2)
    assert outcomes == [None] * 40


@pytest.mark.parametrize("pause_seconds", [0.5, 3])
@pytest.mark.parametrize("cheap", [READ, range_of(b"few/")], ids=["get", "range"])
def test_too_many_scans_fail_no_cheap_read(cheap, pause_seconds):
    node, outcomes, count = QueueingNode(60), [], round(60 / pause_seconds)
    for _ in range(count):
        node.submit(cheap, then=outcomes.append)
        node.offer(range_of(SCANNED), 2 / CALLS_PER_SCAN, pause_seconds)
    node.run(5)
    assert outcomes == [None] * count


def test_gets_do_not_keep_scans_from_being_throttled():
    node, scans = QueueingNode(60), []
    for second in range(50):
        node.submit(READ)
        node.offer(range_of(SCANNED), 2 / CALLS_PER_SCAN, 1, then=scans.append if second >= 30 else lambda _: None)
    node.run(5)
    assert scans.count(None) > 0.8 * 20 * 60 / CALLS_PER_SCAN


def test_some_patient_calls_do_not_keep_the_others_from_being_throttled():
    node = QueueingNode(30)
    for _ in range(80):
        node.submit(WRITE, timeout=60)
        node.offer(WRITE, 2, 0.5)
    assert node.offer(WRITE, 2, 10) > 0.8


def test_renewals_pass_at_once():
    node, outcomes = overloaded(), []
    for _ in range(100):
        node.submit(renew(1), timeout=0.01, then=outcomes.append)
        node.offer(WRITE, 2, 0.05)
    assert outcomes == [None] * 100


def test_reads_of_several_pages_are_finished():
    node, finished_at = QueueingNode(30), []

    def read(left=3, deadline=None, origin=None):
        deadline, origin = deadline or node.now + 5, origin or Origin()

        def then(error):
            if error is None and left > 1:
                read(left - 1, deadline, origin)
            elif error is None:
                origin.is_complete = True
                finished_at.append(node.now)

        node.submit(READ._replace(origin=origin), deadline - node.now, then=then)

    node.offer(read, 2 / 3, 50)
    assert sum(at > node.now - 20 for at in finished_at) > 0.6 * 20 * 30 / 3


def test_a_range_and_get_many_tell_when_they_are_complete():
    pages, values = read_pages(Read(b"a", b"b")), read_values([b"k"])
    page, (get,) = next(pages), next(values)
    assert not page.origin.is_complete and not get.origin.is_complete
    for reading, response in (pages, Entries([], 0, False, 1)), (values, [(None, 1)]):
        with pytest.raises(StopIteration):
            reading.send(response)
    assert page.origin.is_complete and get.origin.is_complete


def test_an_overload_of_reads_holds_back_no_write():
    node = overloaded(READ)
    began = node.now
    for _ in range(20):
        node.submit(WRITE)
    node.run(4)
    assert len(node.executed) == 20 and not errors(node, began)


def test_canceled_calls_still_count_as_in_flight():
    node = overloaded()

    def write_and_cancel():
        node.at(node.now + 3, node.cores[0].cancel, node.submit(WRITE))

    node.offer(write_and_cancel, 2, 9)
    executed = len(node.executed)
    node.run(30)
    assert len(node.executed) - executed < 30 * 6


@pytest.mark.parametrize("request_", [WRITE, READ], ids=["writes", "reads"])
@pytest.mark.parametrize(("commit_seconds", "hang_seconds"), [(0.0, 3.5), (2.0, 0.0)], ids=["stall", "slow disk"])
def test_an_impatient_call_fails_no_others(request_, commit_seconds, hang_seconds):
    node = QueueingNode(200, commit_seconds=commit_seconds)
    node.offer(request_, 0.1, 4)
    node.hang(hang_seconds)
    node.offer(request_, 0.1, 1.5)
    node.submit(request_, timeout=0.3)
    node.offer(request_, 0.1, 20)
    assert len(errors(node)) == 1


@pytest.mark.parametrize("request_", [WRITE, READ], ids=["writes", "reads"])
def test_no_call_fails_after_a_long_stall_of_a_cluster_that_spans_regions(request_):
    node = QueueingNode(2_000, commit_seconds=0.6)
    node.offer(request_, 0.02, 4)
    node.hang(5.3)
    calm_at = node.now + 5.3
    node.offer(request_, 0.02, 25)
    assert errors(node) and not errors(node, calm_at)


def test_a_cluster_that_needs_most_of_the_timeout_recovers_from_a_hang():
    node = QueueingNode(30, commit_seconds=3)
    node.offer(WRITE, 0.5, 6)
    node.hang(6)
    node.offer(WRITE, 0.5, 45)
    assert node.offer(WRITE, 0.5, 10) > 0.49


def test_a_hang_costs_no_more_calls_than_without_a_throttle(monkeypatch):
    def failures():
        node = QueueingNode(30, clients=4)
        node.offer(WRITE, 0.7, 2)
        node.hang(8)
        node.offer(WRITE, 0.7, 40)
        return len(errors(node))

    throttled = failures()
    monkeypatch.setattr(Throttles, "on_timeout", lambda *_: None)
    assert 0 < throttled <= failures()


@pytest.mark.parametrize("had_timeout", [False, True])
def test_a_burst_takes_one_round_trip_even_after_an_impatient_call(had_timeout):
    node = QueueingNode(10_000, round_trip=0.3)
    node.offer(WRITE, 0.0001, 3)
    if had_timeout:
        node.submit(WRITE, timeout=0.1)
        node.run(0.2)
        assert [type(each) for each in errors(node)] == [OutcomeUnknown]
    began = node.now
    for _ in range(500):
        node.submit(WRITE)
    node.run(0.4)
    assert sum(each.began == began and each.error is None for each in node.ended) == 500


def test_closing_fails_the_calls_that_wait():
    node = overloaded()
    core = node.cores[0]
    core.close(node.now + 1, lambda: None)
    assert len(node.ended) == 30 * (1 + 60)
