"""Nodes that were never finalized reject what needs level 5, and the client names the remedy."""

import pytest

import zraft
from tests.unit.recipes.virtual_node import in_virtual_time
from zraft.client.quota_changes import set_quota
from zraft.protocol.codec import decode_result
from zraft.protocol.quotas import encode_quota_entry
from zraft.recipes import AsyncCounter, AsyncLock, AsyncQueue
from zraft.statemachine.machine import StateMachine


def machine_at(level):
    machine = StateMachine()
    machine.skip(1, 0, level)
    return machine


CALLS = {
    "ttl": (4, lambda client: client.set("a", "", ttl=5)),
    "lock": (4, lambda client: AsyncLock(client, "a").acquire()),
    "claim": (4, lambda client: AsyncQueue(client, "a").take(timeout=1)),
    "lease": (3, lambda client: client.lease(5)),
    "increment": (3, lambda client: client.increment("a")),
    "counter": (3, lambda client: AsyncCounter(client, "a").add()),
}


@pytest.mark.parametrize(("name", "level"), [(name, at) for name in CALLS for at in range(2, CALLS[name][0] + 1)])
@in_virtual_time
async def test_a_call_is_unsupported(node, name, level):
    node.store.machine = machine_at(level)
    await AsyncQueue(node.client, "a").put("job")
    with pytest.raises(zraft.Unsupported, match="finalize-upgrade"):
        await CALLS[name][1](node.client)


def test_a_quota_is_unsupported():
    steps = set_quota("a/", 9)
    next(steps)
    with pytest.raises(zraft.Unsupported, match="finalize-upgrade"):
        steps.send(decode_result(machine_at(3).apply(2, 0, encode_quota_entry(b"a/", 9))))
