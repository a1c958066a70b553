"""A search for the leader ends, however many calls have queued during the outage. The times are virtual."""

import pytest

from tests.unit.client.queueing_node import QueueingNode
from zraft.client import requests


@pytest.mark.parametrize("request_", [requests.set_key("k", "v"), requests.get_value(b"k")], ids=["writes", "reads"])
@pytest.mark.parametrize("timeout", [1, 5, 8])
def test_calls_succeed_again_although_each_one_that_the_search_sends_is_nearly_expired(request_, timeout):
    node = QueueingNode(2000, commit_seconds=0.6)
    node.offer(request_, 0.05, 1, timeout=timeout)
    node.lose_quorum(timeout + 2)
    node.offer(request_, 0.05, timeout + 2 + 3, timeout=timeout)
    assert node.offer(request_, 0.05, 2, timeout=timeout) > 0.049


@pytest.mark.slow
def test_the_read_of_the_search_passes_the_calls_that_wait():
    """It takes the first place in the window that becomes free, which is within one timeout."""
    node, read, timeout = QueueingNode(2000, commit_seconds=0.6), requests.get_value(b"k"), 1
    node.offer(read, 0.25, 1, timeout=timeout)
    node.lose_quorum(3)
    node.offer(read, 0.25, 3, timeout=timeout)
    assert node.offer(read, 0.25, timeout + node.commit_seconds, timeout=timeout) > 0
