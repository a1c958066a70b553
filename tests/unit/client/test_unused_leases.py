"""A write with `ttl=` that fails below feature level 5 leaves no lease behind, unless it may have been applied."""

import asyncio

import pytest

from tests.unit.recipes.virtual_node import in_virtual_time
from zraft.errors import OutcomeUnknown, PermissionDenied, QuotaExceeded, Unavailable
from zraft.protocol.codec import Op, ResultCode, decode_command, encode_result
from zraft.protocol.permissions import Denied
from zraft.txn import key

VALUES = {"a": "", "b": "", "c": ""}


@pytest.fixture(autouse=True)
def one_command_per_request(monkeypatch):
    monkeypatch.setattr("zraft.client.core.outbox.MAX_BATCH_COMMANDS", 1)


@pytest.fixture(autouse=True)
def level_is_known(monkeypatch):
    monkeypatch.setattr("zraft.client.cluster_level.ClusterLevel._may_have", lambda self, level: level <= 3)


def intercept(node, op, respond):
    """Let `respond(number, apply)` return the result of each command with this operation."""
    write, count = node.store.write, iter(range(1000))

    def intercepted(body):
        if decode_command(body)[3] != op:
            return write(body)
        return respond(next(count), lambda: write(body))

    node.store.write = intercepted


async def stored(node):
    """Return the keys, after checking that theirs are the only leases."""
    entries = await node.client.range("")
    assert {lease.id for lease in await node.client.leases()} == {entry.lease for entry in entries}
    return [entry.key for entry in entries]


@pytest.mark.parametrize(
    ("op", "text", "error", "keys"),
    [
        (Op.TRANSACTION, str(Denied("app", "needs write permission")), PermissionDenied, [b"a", b"c"]),
        (Op.TRANSACTION, "quota exceeded", QuotaExceeded, [b"a", b"c"]),
        (Op.GRANT, "quota exceeded", QuotaExceeded, []),
    ],
)
@in_virtual_time
async def test_a_partly_rejected_batch_keeps_only_the_leases_of_its_keys(node, op, text, error, keys):
    intercept(node, op, lambda number, apply: encode_result(ResultCode.BAD_COMMAND, text) if number == 1 else apply())
    with pytest.raises(error):
        await node.client.set_many(VALUES, ttl=86_400)
    assert await stored(node) == keys


@in_virtual_time
async def test_a_write_in_doubt_keeps_its_lease_beside_a_rejected_one(node):
    rejected = encode_result(ResultCode.BAD_COMMAND, "quota exceeded")
    intercept(node, Op.TRANSACTION, lambda number, apply: apply()[:1] if number else rejected)
    with pytest.raises(QuotaExceeded):
        await node.client.set_many(VALUES, ttl=86_400)
    assert await stored(node) == [b"b", b"c"]


@in_virtual_time
async def test_a_fence_that_raises_after_the_grant_leaves_no_lease(node):
    class Fence:
        @property
        def held(self):
            if node.store.machine.next_lease_expiry_ms is not None:
                raise RuntimeError("released")
            return key("lock").version == 0

    with pytest.raises(RuntimeError, match="released"):
        await node.client.set_many(VALUES, ttl=86_400, fence=Fence())
    assert await stored(node) == []


@in_virtual_time
async def test_a_revocation_outlasts_the_timeout_of_its_write(node):
    def reject_and_fail(number, apply):
        node.is_down = True
        return encode_result(ResultCode.BAD_COMMAND, "quota exceeded")

    intercept(node, Op.TRANSACTION, reject_and_fail)
    with pytest.raises(QuotaExceeded):
        await node.client.set_many(VALUES, ttl=86_400)
    await asyncio.sleep(5)
    node.is_down = False
    await asyncio.sleep(10)
    assert await stored(node) == []


@pytest.mark.parametrize("is_canceled", [False, True])
@in_virtual_time
async def test_a_grant_is_revoked_if_its_caller_has_stopped_waiting(node, is_canceled):
    held, respond = [], node._respond
    await node.client.delete("a")  # opens the session
    node._respond = lambda *response: held.append(response)
    writing = asyncio.Task(node.client.set_many(VALUES, ttl=86_400))
    await asyncio.sleep(0.05)
    if is_canceled:
        writing.cancel()
    with pytest.raises(asyncio.CancelledError if is_canceled else (OutcomeUnknown, Unavailable)):
        await writing
    assert node.store.machine.next_lease_expiry_ms is not None
    node._respond = respond
    await asyncio.sleep(10)
    assert await stored(node) == []


@in_virtual_time
async def test_no_revocation_reaches_the_cluster_that_has_replaced_its_own(node):
    def reject_and_fail(number, apply):
        node.is_down = True
        return encode_result(ResultCode.BAD_COMMAND, "quota exceeded")

    intercept(node, Op.TRANSACTION, reject_and_fail)
    with pytest.raises(QuotaExceeded):
        await node.client.set("a", "", ttl=86_400)
    core = node.client._runner._core
    (revocation,) = [call for call in core._calls.live if call.request.op == Op.REVOKE]
    revocation.on_all_rejected()  # as if no node could be reached, which allows a retry in another cluster
    core._switch_cluster(1, node.now)
    assert revocation.done
