"""Equal reads that arrive together are evaluated once. No other reads share a result."""

import pytest

from tests.unit.actors.applier_harness import behind, entries, machine_after
from tests.unit.statemachine.driver import User
from zraft.actors.applier import reads, shared_results
from zraft.actors.applier.actor import Applier
from zraft.flow.fair_queue import next_token
from zraft.messages import CancelReads, ReadAt
from zraft.protocol.codec import Op, Query, ResultCode, decode_result, encode_query
from zraft.protocol.levels import HIGHEST_LEVEL
from zraft.protocol.permissions import Permissions
from zraft.protocol.txn_schema import Put, Read, Transaction, fields_of_transaction
from zraft.protocol.wire.clients import ResponseStatus
from zraft.statemachine.machine import StateMachine

OK, BUSY = ResponseStatus.OK, ResponseStatus.BUSY
HEAVY, LIGHT = next_token(-1, b"heavy"), next_token(-1, b"light")


def range_of(start, limit=None):
    return encode_query(Query.READ, 0, 1 << 20, *Read(start, None, limit))


SHORT, LONG = range_of(b"key 000097"), range_of(b"")
short_and_long = pytest.mark.parametrize("query", [SHORT, LONG], ids=["short", "long"])


@pytest.fixture
def scene(monkeypatch):
    """An applier at index 100, whose batches end after about two short responses."""
    monkeypatch.setattr(Applier, "step_keys", 16)
    monkeypatch.setattr(reads, "MAX_RESPONSE_BYTES", 5_000)
    return behind(100, 110)


@pytest.fixture
def started(monkeypatch):
    """The queries that any state machine has begun to evaluate."""
    queries, start = [], StateMachine.start_query
    monkeypatch.setattr(StateMachine, "start_query", lambda *args: queries.append(args[1]) or start(*args))
    return queries


def group(query, tokens, index=100, time_ms=0):
    return ReadAt(index, tuple((token, query) for token in tokens), b"", time_ms)


def results(scene):
    scene.deliver()
    return {token: decode_result(body) for token, _, body in scene.responses()}


@short_and_long
def test_equal_reads_are_evaluated_once(scene, started, query):
    scene.say(group(query, range(10)))
    found = results(scene)
    assert started == [query]
    assert found == dict.fromkeys(range(10), decode_result(machine_after(100).query(query)))
    assert not scene.applier.reads._shared


@short_and_long
@pytest.mark.parametrize("index", [0, 101], ids=["stale", "linearizable"])
def test_a_later_read_sees_a_write_while_earlier_ones_still_wait(scene, query, index):
    scene.say(group(query, range(HEAVY, HEAVY + 50)))
    while not scene.responses():
        scene.wake()
    scene.say(entries(101, 101), group(query, [LIGHT, LIGHT + 1], index))
    assert results(scene)[LIGHT] == decode_result(machine_after(101).query(query))


@pytest.fixture
def user(scene):
    """Writes directly to the applier's state, which has the key `a/1` with lease 1."""
    user = User(HIGHEST_LEVEL)
    user.do(Op.GRANT, 1, 5_000)
    user.do(Op.TRANSACTION, *fields_of_transaction(Transaction((), (Put(b"a/1", bytes(3_000), 1),), ())))
    scene.applier.use_machine(user.machine)
    return user


def test_clients_with_different_permissions_share_nothing(scene, user):
    query = encode_query(Query.READ, 0, 1 << 20, *Read(b"a/", b"a0"))
    headers = [b"", *(Permissions("app", (prefix,), ()).header for prefix in (b"a/", b"b/"))] * 2
    scene.say(ReadAt(1, tuple((token, header + query) for token, header in enumerate(headers))))
    codes = [result[0] for _, result in sorted(results(scene).items())]
    assert codes == [ResultCode.OK, ResultCode.OK, ResultCode.BAD_COMMAND] * 2


def test_a_later_read_sees_that_a_lease_has_expired(scene, user):
    scene.say(group(LONG, range(HEAVY, HEAVY + 50), 1))
    assert len(decode_result(scene.responses()[0][2])[1]) == 1
    user.time_ms += 60_000
    user.skip(HIGHEST_LEVEL)
    scene.say(group(LONG, [LIGHT, LIGHT + 1], user.machine.last_applied))
    assert results(scene)[LIGHT][1] == ()


def test_a_later_read_sees_the_time_that_a_lease_has_left(scene, user):
    query = encode_query(Query.LEASE, 1)
    scene.say(group(query, [1, 2], 1, time_ms=2_000), group(query, [3, 4], 1, time_ms=3_000))
    assert [result[2] for result in results(scene).values()] == [4_000, 4_000, 3_000, 3_000]


def test_a_canceled_read_leaves_the_others_their_result(scene):
    scene.say(group(LONG, range(4)))
    scene.say(CancelReads((0, 1)), sender="frontend")
    scene.deliver()
    assert [response[:2] for response in scene.responses()] == [(1, BUSY), (0, OK), (2, OK), (3, OK)]


@short_and_long
def test_shared_results_neither_fill_a_batch_nor_delay_another_connection(scene, query):
    scene.say(group(query, range(HEAVY, HEAVY + 100)), group(range_of(b"", 1), [LIGHT]))
    scene.deliver()
    batches = [message.responses for message in scene.context.taken_for("frontend")]
    order = [token for batch in batches for token, _, _ in batch]
    assert len(order) == 101 and order.index(LIGHT) < 5
    assert max(map(len, batches)) <= 3


def test_the_results_take_bounded_memory(scene, monkeypatch):
    monkeypatch.setattr(shared_results, "MAX_BYTES", 10_000)
    scene.say(ReadAt(100, tuple((token, range_of(b"key %06d" % (token // 2), 2)) for token in range(90))))
    sizes = []
    while scene.applier.reads.next_ms is not None:
        sizes.append(sum(map(len, scene.applier.reads._shared.values())))
        scene.wake()
    assert 5_000 < max(sizes) <= 10_000
