"""From feature level 6 on, a session executes its commands in the order of their numbers (writes-in-order)."""

import pytest

from tests.unit.statemachine.driver import Driver, chunks_of, restored
from zraft import txn
from zraft.client.txn import transaction
from zraft.protocol.codec import Op, ResultCode, decode_result, encode_command, pack_batch, pack_command
from zraft.protocol.levels import LEVEL_5, LEVEL_6
from zraft.protocol.permissions import Permissions

OK, DEFERRED = ResultCode.OK, ResultCode.TOO_MANY_UNANSWERED
RENEW = (Op.RENEW, (31,))


def put(number):
    return Op.SET, b"k", b"%d" % number


def transact(*operations):
    return Op.TRANSACTION, *transaction(txn.txn(then=operations)).arguments


FETCH = transact(txn.put("fetched", ""), *[txn.get("large")] * 3)
"""Its result takes three quarters of an entry's budget, and of a session's cache."""


class Client(Driver):
    def __init__(self, level=LEVEL_6, *options):
        super().__init__(level)
        self.set(self.open(), 1, b"large", bytes(1_000_000))
        _, self.session = self.raw(encode_command(0, 0, 0, Op.OPEN_SESSION, *options))

    def do(self, number, command, acknowledged=0):
        """Return OK, or else the whole result."""
        result = self.command(self.session, number, acknowledged, *command)
        return OK if result[0] == OK else result

    def batch(self, first, *commands, acknowledged=0):
        results = map(decode_result, self.raw(pack_batch(self.session, first, acknowledged, commands))[1])
        return [OK if result[0] == OK else result for result in results]


@pytest.fixture
def client():
    return Client()


def test_writes_in_order__a_command_waits_for_each_lower_number(client):
    assert [client.do(number, put(number)) for number in (3, 2)] == [(DEFERRED, 1)] * 2
    assert client.get(b"k") is None
    assert [client.do(number, put(number)) for number in (1, 3, 2, 3, 1)] == [OK, (DEFERRED, 2), OK, OK, OK]
    assert client.get(b"k")[1] == b"3"


@pytest.mark.parametrize("last", [put(3), (Op.DELETE, b"k")], ids=["only sets", "mixed"])
def test_writes_in_order__a_batch_waits_too(client, last):
    assert client.batch(2, put(2), last) == [(DEFERRED, 1)] * 2
    assert client.do(1, put(1)) == OK
    assert client.batch(2, put(2), last) == [OK, OK]
    assert client.batch(3, last, put(4), put(5)) == [OK] * 3


def test_writes_in_order__entries_that_are_applied_as_a_group_wait_too(client):
    other = client.open()
    commands = [encode_command(client.session, 2, 0, *put(2)), encode_command(other, 1, 0, Op.SET, b"other", b"")]
    results = client.machine.apply_all(client.time_ms, commands)
    assert [decode_result(each)[0] for each in results] == [DEFERRED, OK]


def test_writes_in_order__nothing_passes_a_command_that_exceeds_the_budget_of_its_entry(client):
    assert client.batch(1, FETCH, FETCH, put(3)) == [OK, (DEFERRED, 2), (DEFERRED, 2)]
    assert client.do(4, put(4), acknowledged=1) == (DEFERRED, 2)
    assert client.batch(2, FETCH, put(3), acknowledged=1) == [OK, OK]


def test_writes_in_order__nothing_passes_a_command_that_finds_the_cache_full(client):
    assert [client.do(number, FETCH) for number in (1, 2, 3)] == [OK, OK, (DEFERRED, 3)]
    assert client.do(4, put(4)) == (DEFERRED, 3)
    assert client.do(3, FETCH, acknowledged=1) == OK


def test_an_acknowledged_number_is_no_gap_and_is_never_executed(client):
    assert client.do(3, put(3), acknowledged=2) == OK
    assert client.do(4, put(4)) == OK
    assert client.do(2, put(2)) == (ResultCode.ALREADY_ANSWERED,)


def test_a_rejected_command_or_a_filler_is_no_gap(client):
    assert client.raw(pack_command(client.session, 2, 0, Op.RENEW, ((),)))[0] == ResultCode.BAD_COMMAND
    assert client.do(1, (Op.REVOKE, 31))[0] == ResultCode.LEASE_UNKNOWN
    assert client.do(3, put(3)) == OK
    assert client.do(2, put(2))[0] == ResultCode.BAD_COMMAND


def test_a_renewal_overtakes_but_lets_nothing_else_pass(client):
    assert client.do(2, RENEW) == OK
    assert client.batch(3, put(3), RENEW, put(5)) == [(DEFERRED, 1), OK, (DEFERRED, 1)]
    assert client.batch(1, put(1)) == [OK]
    assert client.do(5, put(5)) == (DEFERRED, 3)
    assert client.batch(3, put(3), RENEW, put(5)) == [OK] * 3


@pytest.mark.parametrize("options", [(LEVEL_5,), (LEVEL_6, False)])
def test_level_5_and_an_unordered_session_defer_nothing_for_a_gap(options):
    client = Client(*options)
    assert [client.do(9, put(9)), *client.batch(5, put(5), (Op.DELETE, b"k")), *client.batch(2, put(2))] == [OK] * 4


@pytest.mark.parametrize("is_batch", [False, True])
def test_a_quorum_serves__only_the_oldest_command_runs_although_later_results_fill_the_cache(is_batch):
    client = Client(LEVEL_6, False)
    do = (lambda *call, **mark: client.batch(*call, **mark)[0]) if is_batch else client.do
    assert [do(number, FETCH) for number in (4, 5, 2, 1)] == [OK, OK, (DEFERRED, 1), OK]
    assert client.batch(1, FETCH, FETCH) == [OK, (DEFERRED, 2)], "a retry of the oldest must not let the cache grow"
    assert do(2, FETCH, acknowledged=1) == OK


def test_a_session_of_level_5_is_ordered_once_the_level_rises():
    client = Client(LEVEL_5)
    assert [client.do(number, FETCH) for number in (2, 3, 1)] == [OK, OK, (DEFERRED,)]
    client.skip(LEVEL_6)
    assert [client.do(4, put(4)), client.do(1, FETCH), client.do(4, put(4))] == [(DEFERRED, 1), OK, OK]


@pytest.mark.parametrize(("level", "option"), [(LEVEL_5, False), (LEVEL_6, 0), (LEVEL_6, None)])
def test_any_other_option_of_a_session_gets_the_released_rejection(level, option):
    text = "opening or closing a session takes 0 arguments (none), not 1"
    assert Driver(level).raw(pack_command(0, 0, 0, Op.OPEN_SESSION, (option,))) == (ResultCode.BAD_COMMAND, text)


def test_the_order_is_part_of_the_hash_and_of_a_snapshot():
    clients = Client(), Client(LEVEL_6, True), Client(LEVEL_6, False)
    hashes = [each.machine.state_hash for each in clients]
    assert hashes[0] == hashes[1] != hashes[2]
    for client in clients:
        client.do(1, put(1))
        before, client.machine = client.machine.state_hash, restored(chunks_of(client.machine))
        assert client.machine.state_hash == before
    assert [client.do(3, put(3)) for client in clients] == [(DEFERRED, 2), (DEFERRED, 2), OK]


def test_an_unordered_session_keeps_its_owner_in_a_snapshot():
    driver, header = Driver(LEVEL_6), Permissions("app", (b"k",), ()).header
    _, session = driver.raw(header + encode_command(0, 0, 0, Op.OPEN_SESSION, False))
    driver.machine = restored(chunks_of(driver.machine))
    assert driver.raw(header + encode_command(session, 2, 0, *put(2)))[0] == OK
