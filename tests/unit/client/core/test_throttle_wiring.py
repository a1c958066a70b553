"""The throttle hands its calls back in order, and never closes for good. The times are virtual."""

from tests.unit.client.queueing_node import QueueingNode
from zraft.client import requests
from zraft.client.core.throttle import CALM_SECONDS

WRITE = requests.set_key("k", "v")


def test_a_write_that_arrives_as_the_throttle_turns_off_follows_those_that_wait():
    node = QueueingNode(30)
    (core,) = node.cores
    node.offer(WRITE, 0.5, 1)
    node.hang(2 * CALM_SECONDS)
    node.submit(WRITE, timeout=2), node.submit(WRITE, timeout=2.1)
    node.run(2.5)

    def is_throttled():
        return any(throttle.is_on for throttle in core._throttles)

    def tick(now, tick=core.tick):
        """Let a new write precede every tick, including the one that turns the throttle off."""
        if is_throttled():
            numbers.append(len(numbers))
            core.submit(requests.set_key("k", str(numbers[-1])), now + 60, lambda *_: None)
        tick(now)

    assert is_throttled()
    numbers = list(range(10))
    for number in numbers:
        node.submit(requests.set_key("k", str(number)), timeout=60)
    core.tick = tick
    node.run(2 * CALM_SECONDS + 30)
    assert not is_throttled()
    assert [int(command[1][1]) for command in node.executed if command[1][1] != b"v"] == numbers


def test_calls_succeed_again_if_every_abandoned_call_loses_its_response():
    node = QueueingNode(30)
    node.offer(WRITE, 0.5, 1)
    node.loses_responses = True
    for _ in range(5):
        node.submit(WRITE, timeout=0.2)
    node.run(0.3)
    assert any(throttle.is_on for throttle in node.cores[0]._throttles)
    node.loses_responses, outcomes = False, []
    node.submit(WRITE, then=outcomes.append)
    node.run(3)
    assert outcomes == [None]
