"""A call to one given node says nothing about the load of the leader. The times are virtual."""

import pytest

from tests.unit.client.queueing_node import QueueingNode
from tests.unit.client.scripted_cluster import A
from zraft.client import requests

READ = requests.get_value("k")


@pytest.mark.parametrize("endpoint", [None, A])
def test_only_the_timeouts_of_unpinned_calls_count_as_an_overload(endpoint):
    node = QueueingNode(30)
    (core,) = node.cores
    node.offer(READ, 0.5, 1)
    node.hang(10)
    core.submit(READ, node.now + 0.5, lambda *_: None, endpoint)
    node.submit(READ)
    node.run(1)
    assert bool(core._throttles.active) == (endpoint is None)
