"""The throttle fails no call that succeeds without it. Each cell of the grid runs twice, in virtual time.

A cell has a healthy load, and one disturbance.
`python -m tests.unit.client.core.overload.test_throttle_grid` prints the grid.
"""

import random
from collections import defaultdict
from contextlib import nullcontext
from unittest.mock import patch

import pytest

from tests.unit.client.queueing_node import BYTES_PER_CALL, CALLS_PER_SCAN, SCANNED, QueueingNode
from tests.unit.client.scripted_cluster import A, B, C
from zraft.client import requests
from zraft.client.core.overload.throttles import Throttles
from zraft.client.core.request_types import Origin
from zraft.client.pages import PAGE_BYTES, page_request
from zraft.protocol.txn_schema import Read

TIMEOUT = 2.0
CAPACITY = 100 / TIMEOUT
"""The node serves 100 calls within the timeout."""
MAX_EXCESS = 0.01

GET, SET = requests.get_value(b"k"), requests.set_key("k", "v")
UPLOAD, CALLS_PER_UPLOAD = requests.set_key("k", bytes(4 * BYTES_PER_CALL)), 5
SCAN = page_request(Read(SCANNED, b"rows0"), 0, PAGE_BYTES, 0, False)
SMALL_RANGE = page_request(Read(b"few/", b"few0"), 0, PAGE_BYTES, 0, False)


class Trial:
    """A client and its loads. `outcomes` has, for each class of call, when each one began and whether it failed."""

    def __init__(self, is_spread):
        self.node = QueueingNode(CAPACITY, endpoints=(A, B, C) if is_spread else (A, B))
        if is_spread:
            self.node.cores[0].force_spreading()
        self.node.jitter = 0.3
        self.outcomes = defaultdict(list)
        self.longest_timeout = 0.0

    def call(self, name, request, timeout, then=lambda: None):
        began, self.longest_timeout = self.node.now, max(self.longest_timeout, timeout)

        origin = Origin() if request.is_page else None  # as in `read_pages`, for a range of one page

        def record(error):
            if origin is not None and error is None:
                origin.is_complete = True
            self.outcomes[name].append((began, error is not None))
            then()

        self.node.submit(request._replace(origin=origin), timeout, then=record)

    def pool(self, name, request, workers, timeout=TIMEOUT):
        for _ in range(max(1, round(workers))):
            self.batches(name, request, 1, 0.001, timeout)

    def batches(self, name, request, size, pause, timeout=TIMEOUT):
        """Start `size` calls at once, and again a `pause` after the last one has ended."""
        running = []

        def begin():
            running.extend(range(size))
            for _ in range(size):
                self.call(name, request, timeout, on_ended)

        def on_ended():
            running.pop()
            if not running:
                self.node.at(self.node.now + pause, begin)

        begin()

    def rate(self, name, request, per_second, timeout=TIMEOUT):
        rng = random.Random(name)

        def again():
            self.call(name, request, timeout)
            self.node.at(self.node.now + rng.expovariate(per_second), again)

        again()

    def wait_for_disk(self, share):
        """Make the slowest call take this share of the timeout, without any queue."""
        self.node.capacity, self.node.sync_seconds = 20 * CAPACITY, (share - 0.01) * TIMEOUT / 2

    def wait_for_quorum(self, share):
        self.node.capacity, self.node.commit_seconds = 20 * CAPACITY, share * TIMEOUT


# ---- the loads: the usual latency of their slowest calls is `share` of the timeout ----------------------------------


def pool_of_reads(trial, share):
    trial.pool("get", GET, 100 * share)


def pool_of_writes(trial, share):
    trial.pool("set", SET, 100 * share)


def batches_of_writes(trial, share):
    trial.batches("set", SET, round(100 * share), TIMEOUT / 5)


def rate_near_the_capacity(trial, share):
    trial.node.commit_seconds = (share - 0.1) * TIMEOUT
    trial.rate("set", SET, 0.7 * CAPACITY)


def rate_with_a_distant_quorum(trial, share):
    trial.wait_for_quorum(share)
    trial.rate("get", GET, CAPACITY)


def ranges_beside_impatient_ones(trial, share):
    trial.wait_for_quorum(share)
    trial.rate("range", SMALL_RANGE, CAPACITY / 2)
    trial.rate("impatient", SMALL_RANGE, 1 / TIMEOUT, TIMEOUT / 20)


def writes_beside_impatient_ones(trial, share):
    trial.wait_for_quorum(share)
    trial.rate("set", SET, CAPACITY / 2)
    trial.rate("impatient", SET, 1 / TIMEOUT, TIMEOUT / 20)


def rate_with_group_commit(trial, share):
    trial.wait_for_disk(share)
    trial.rate("set", SET, CAPACITY)


def pool_with_group_commit(trial, share):
    trial.wait_for_disk(share)
    trial.pool("set", SET, 30)


def short_timeouts_beside_a_pool(trial, share):
    trial.pool("long", SET, 80 * share)
    trial.rate("short", SET, 0.2 * CAPACITY, TIMEOUT / 2)


def short_timeouts_with_group_commit(trial, share):
    trial.wait_for_disk(share)
    trial.rate("long", SET, CAPACITY / 4)
    trial.rate("short", SET, CAPACITY, TIMEOUT / 4)


def long_timeouts_beside_a_pool(trial, share):
    trial.pool("short", GET, 70 * share)
    trial.pool("long", GET, 30 * share, 5 * TIMEOUT)


def gets_beside_scans(trial, share):
    trial.pool("scan", SCAN, 80 * share / CALLS_PER_SCAN)
    trial.rate("get", GET, 0.15 * CAPACITY)


def cheap_reads_beside_too_many_scans(trial, share):
    trial.rate("scan", SCAN, (1 + 2 * share) * CAPACITY / CALLS_PER_SCAN)
    trial.rate("get", GET, 0.1 * CAPACITY)
    trial.rate("small range", SMALL_RANGE, 0.1 * CAPACITY)


def small_writes_beside_uploads(trial, share):
    trial.pool("upload", UPLOAD, 80 * share / CALLS_PER_UPLOAD)
    trial.rate("set", SET, 0.15 * CAPACITY)


def small_writes_beside_patient_uploads(trial, share):
    trial.pool("upload", UPLOAD, 3 * 80 * share / CALLS_PER_UPLOAD, 3 * TIMEOUT)
    trial.rate("set", SET, 0.15 * CAPACITY)


def reads_beside_writes(trial, share):
    trial.pool("get", GET, 50 * share)
    trial.pool("set", SET, 50 * share)


LOADS = (
    pool_of_reads,
    pool_of_writes,
    batches_of_writes,
    rate_near_the_capacity,
    rate_with_a_distant_quorum,
    ranges_beside_impatient_ones,
    writes_beside_impatient_ones,
    rate_with_group_commit,
    pool_with_group_commit,
    short_timeouts_beside_a_pool,
    short_timeouts_with_group_commit,
    long_timeouts_beside_a_pool,
    gets_beside_scans,
    cheap_reads_beside_too_many_scans,
    small_writes_beside_uploads,
    small_writes_beside_patient_uploads,
)
SPREAD_LOADS = (
    pool_of_reads,
    rate_with_a_distant_quorum,
    long_timeouts_beside_a_pool,
    gets_beside_scans,
    cheap_reads_beside_too_many_scans,
    reads_beside_writes,
)
"""These also run with their reads sent to a follower, which has a queue of its own."""
ROWS = [(load, False) for load in LOADS] + [(load, True) for load in SPREAD_LOADS]
SHARES = 0.1, 0.3, 0.5, 0.6, 0.7, 0.8, 0.9


# ---- the disturbances: each returns when it is over ------------------------------------------------------------------


def nothing(node):
    pass


def stall(node):
    node.hang(1.2 * TIMEOUT)
    node.run(1.2 * TIMEOUT)


def failover(node):
    node.fail_over(0.3 * TIMEOUT)
    node.run(0.3 * TIMEOUT)


def outage(node):
    node.lose_quorum(2 * TIMEOUT)
    node.run(2 * TIMEOUT)


def slow_spell(node):
    """This is a real overload, so the throttle turns on, and must let go again."""
    capacity, node.capacity = node.capacity, CAPACITY / 5
    node.run(3 * TIMEOUT)
    node.capacity = capacity


DISTURBANCES = nothing, stall, failover, outage, slow_spell


def failed_shares(load, is_spread, share, disturbance, is_throttled):
    """Return, for each class, the share that fails of the calls from three to nine timeouts after the disturbance."""
    with nullcontext() if is_throttled else patch.object(Throttles, "on_timeout", return_value=False):
        trial = Trial(is_spread)
        node = trial.node
        load(trial, share)
        node.run(2.1 * TIMEOUT)
        disturbance(node)
        first, last = node.now + 3 * TIMEOUT, node.now + 9 * TIMEOUT
        node.run(last - node.now + trial.longest_timeout + 0.1)
    counted = {name: [failed for at, failed in each if first <= at < last] for name, each in trial.outcomes.items()}
    return {name: sum(failed) / len(failed) for name, failed in counted.items()}


def excess(load, is_spread, share, disturbance):
    """Return by how much the throttle raises the share of failures, for the class that it harms most."""
    throttled = failed_shares(load, is_spread, share, disturbance, True)
    if not any(throttled.values()):
        return 0.0
    unthrottled = failed_shares(load, is_spread, share, disturbance, False)
    return max(throttled[name] - unthrottled[name] for name in throttled)


@pytest.mark.sample
@pytest.mark.thorough
@pytest.mark.parametrize("share", SHARES)
@pytest.mark.parametrize("disturbance", DISTURBANCES)
@pytest.mark.parametrize(("load", "is_spread"), ROWS)
def test_at_most_one_percent_more_calls_fail_than_without_the_throttle(load, is_spread, disturbance, share):
    assert excess(load, is_spread, share, disturbance) <= MAX_EXCESS


if __name__ == "__main__":
    print(f"{'additional failures, %':54}", *(f"{share:6}" for share in SHARES))
    for load, is_spread in ROWS:
        name = load.__name__ + ", spread" * is_spread
        for disturbance in DISTURBANCES:
            cells = (f"{100 * excess(load, is_spread, share, disturbance):6.1f}" for share in SHARES)
            print(f"{name:42} {disturbance.__name__:11}", *cells, flush=True)
