"""The throttle hands its calls back in order, and never closes for good. The times are virtual."""

from math import inf

import pytest

from tests.unit.client.queueing_node import QueueingNode
from zraft.client import requests
from zraft.client.core.overload.throttle import CALM_SECONDS

WRITE = requests.set_key("k", "v")


def is_throttled(node):
    return any(throttle.is_on for throttle in node.cores[0]._throttles.active.values())


def draining():
    """Return a node whose client has just turned its throttle on."""
    node = QueueingNode(30)
    node.offer(WRITE, 2, 13)
    assert is_throttled(node)
    return node


def test_a_write_that_arrives_as_the_throttle_ends_follows_those_that_wait():
    node = draining()
    (core,) = node.cores
    node.hang(3 * CALM_SECONDS)
    node.run(6)

    def tick(now, tick=core.tick):
        """Let a new write precede the tick that ends the throttle."""
        if now >= started_at + CALM_SECONDS and is_throttled(node):
            (throttle,) = core._throttles.active.values()
            throttle._waited = len(numbers)  # or the growing queue would keep it on
            numbers.append(len(numbers))
            core.submit(requests.set_key("k", str(numbers[-1])), now + 90, lambda *_: None)
        tick(now)

    numbers, started_at = list(range(10)), node.now
    for number in numbers:
        node.submit(requests.set_key("k", str(number)), timeout=90)
    core.tick = tick
    node.run(80)
    assert not is_throttled(node) and len(numbers) > 10
    assert [int(command[1][1]) for command in node.executed if command[1][1] != b"v"] == numbers


@pytest.mark.parametrize("timeout", [8, inf])
def test_calls_succeed_again_if_every_abandoned_call_loses_its_response(timeout):
    node = draining()
    node.loses_responses = True
    node.run(9.6)  # until the backlog has been executed
    assert is_throttled(node)
    node.loses_responses, outcomes = False, []
    for _ in range(5):
        node.submit(WRITE, timeout=timeout, then=outcomes.append)
    node.run(8)
    assert outcomes == [None] * 5
