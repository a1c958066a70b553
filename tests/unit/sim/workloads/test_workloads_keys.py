"""Workloads that run together must not write into each other's ranges."""

from zraft.sim.checks import queue_model
from zraft.sim.workloads import accounts


def test_no_key_of_the_queue_workload_counts_as_an_account():
    keys = [value for value in vars(queue_model).values() if isinstance(value, bytes)]
    assert keys and [key for key in keys if key.startswith(accounts._ALL.start)] == []
