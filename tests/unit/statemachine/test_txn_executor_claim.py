"""The claim operation of feature level 5. test_queue_index.py covers its cost and random histories."""

import msgpack
import pytest

from tests.unit.statemachine.claim_driver import CLAIM, LEASE, batch, command, take, value_of, with_items
from tests.unit.statemachine.driver import chunks_of, one, restored
from zraft.client import txn
from zraft.client.namespace import full_request
from zraft.flow.costs import estimate
from zraft.protocol.codec import Op, Query, ResultCode, decode_result, pack_batch, pack_command
from zraft.protocol.limits import MAX_KEY_BYTES, MAX_LARGE_VALUE_BYTES, MAX_SIGNED, MIN_SIGNED
from zraft.protocol.permissions import Permissions
from zraft.protocol.rejections import Reason, classify
from zraft.protocol.txn_schema import Claim, Delete, Put, Read, Transaction

NOT_LAST = "a claim must be the last operation of its branch, and cannot be nested"


def test_items_are_claimed_once_and_in_key_order():
    user = with_items(b"b", b"c", b"a")
    for other in (b"q/items", b"q/items0", b"q2/items/a", b"q/claims/0"):
        user.do(Op.SET, other, b"not an item")
    assert [take(user) for _ in range(4)] == [b"a", b"b", b"c", None]


def test_it_makes_the_same_changes_as_a_released_worker():
    def outcome(*operations):
        user = with_items(b"a")
        user.do(Op.SET, b"place", b"")
        results = user.transact([], operations)[3]
        return results, user.query(Query.CHANGES, 0, b"", None, True), user.machine.store_bytes

    (_, expected, _), *changes = outcome(
        Put(b"q/claims/a", b"", LEASE), Put(b"q/items/a", None, None, True), Delete(*one(b"place"))
    )
    assert changes[0][0] == ResultCode.OK
    assert outcome(Claim(b"q", LEASE, b"place")) == ((expected,), *changes)


def test_without_an_item_nothing_changes():
    user = with_items()
    user.do(Op.SET, b"place", b"")
    assert take(user, claim=Claim(b"q", LEASE, b"place")) is None
    assert (user.values(), user.machine.revision) == ({b"place": b""}, 1)


@pytest.mark.parametrize("place", [b"q/items/a", b"q/claims/a", b"new", b"missing"])
def test_a_place_that_the_transaction_has_written_is_kept(place):
    user = with_items(b"a")
    assert take(user, Put(b"new", b""), claim=Claim(b"q", LEASE, place)) == b"a"
    assert set(user.values()) == {b"q/items/a", b"q/claims/a", b"new"}


@pytest.mark.parametrize("names", [(), (b"a",)])
def test_an_unknown_lease_rejects_the_whole_transaction(names):
    user = with_items(*names)
    assert user.do(*command(Put(b"k", b""), Claim(b"q", 8))) == (ResultCode.LEASE_UNKNOWN, 8)
    assert len(user.values()) == len(names)


def test_a_retry_returns_the_same_item_even_after_a_snapshot():
    user = with_items(b"a", b"b")
    first = user.do(*command(CLAIM))
    user.machine = restored(chunks_of(user.machine))
    assert user.command(user.session, user.number, 0, *command(CLAIM)) == first
    assert take(user) == b"b"


@pytest.mark.parametrize("change", [Delete(*one(b"q/claims/a")), Put(b"q/items/0", b"a")])
def test_an_item_that_the_transaction_makes_available_goes_to_the_next_claim(change):
    user = with_items(b"a", b"b", b"c")
    results = batch(user, command(CLAIM), command(change, CLAIM), command(CLAIM))
    assert list(map(value_of, results)) == [b"a", b"b", b"a"]


def test_a_rejected_transaction_hides_no_item_from_the_rest_of_its_batch():
    user = with_items(b"a", b"b")
    user.machine.set_quota(user.machine.store_bytes)
    too_large = command(Delete(*one(b"q/items/a")), Put(b"k", bytes(1000)), CLAIM)
    rejection, *results = batch(user, too_large, command(CLAIM), command(CLAIM))
    assert classify(rejection[1]) is Reason.QUOTA_EXCEEDED
    assert list(map(value_of, results)) == [b"a", b"b"], "claims may use the reserve"


def test_claims_cannot_exceed_the_reserve(monkeypatch):
    monkeypatch.setattr("zraft.statemachine.quota.MIN_RESERVE_BYTES", 0)
    user = with_items(b"a")
    user.machine.set_quota(user.machine.store_bytes)
    assert classify(user.do(*command(CLAIM))[1]) is Reason.QUOTA_EXCEEDED
    assert user.keys() == [(b"q/items/a", b"a", 1, 1, 1)]


def test_it_finds_an_item_whose_claim_expires_with_the_same_entry():
    user = with_items(b"a", b"b")
    user.do(Op.GRANT, 8, 1000)
    assert take(user, claim=Claim(b"q", 8)) == b"a"
    user.time_ms += 1000
    assert take(user) == b"a"


def test_an_item_that_waits_for_its_expiry_is_claimed_and_then_deleted():
    user = with_items()
    batch(user, *[(Op.GRANT, lease, 1000) for lease in range(10, 101)])
    user.transact([], (Put(b"q/items/a", b"a", 100),))
    user.time_ms += 1000
    assert take(user) == b"a"
    user.skip()
    assert set(user.values()) == {b"q/claims/a"}


def test_an_item_is_skipped_if_the_key_of_its_claim_would_be_too_long():
    longest = MAX_KEY_BYTES - len(b"q/claims/")
    user = with_items(b"a" * (longest + 1), b"b" * longest)
    assert [take(user), take(user)] == [b"b" * longest, None]


def test_the_largest_items_are_claimed_one_per_entry():
    user = with_items()
    values = [name * MAX_LARGE_VALUE_BYTES for name in (b"a", b"b")]
    for value in values:
        user.do(Op.SET, b"q/items/" + value[:1], value)
    first, postponed = batch(user, command(CLAIM), command(CLAIM))
    assert postponed[0] != ResultCode.OK
    acknowledged = command(Delete(*one(b"q/items/a")), CLAIM)
    second = user.command(user.session, user.number, user.number - 1, *acknowledged)
    assert [value_of(first), value_of(second)] == values


@pytest.mark.parametrize(
    ("operations", "text"),
    [
        ([Claim("q", LEASE)], "a claim is [6, queue, lease, place or nil]"),
        ([Claim(b"q", None)], "a claim is [6, queue, lease, place or nil]"),
        ([Claim(b"q", 0)], f"a lease is an integer from {MIN_SIGNED} to {MAX_SIGNED}, but not 0"),
        ([Claim(bytes(4097), LEASE)], "key has 4097 bytes; the limit is 4096"),
        ([Claim(b"q", LEASE, bytes(4097))], "key has 4097 bytes; the limit is 4096"),
        ([CLAIM, Read(b"", None)], NOT_LAST),
        ([CLAIM, CLAIM], NOT_LAST),
        ([Transaction((), (), (CLAIM,))], NOT_LAST),
    ],
)
def test_invalid_arguments(operations, text):
    assert batch(with_items(b"a"), command(*operations)) == [(ResultCode.BAD_COMMAND, text)]


def test_it_is_not_a_query():
    query = msgpack.packb([Query.TRANSACTION, *command(CLAIM)[1:]])
    assert decode_result(with_items(b"a").machine.query(query))[0] == ResultCode.BAD_COMMAND


@pytest.mark.parametrize("level", [2, 3, 4])
def test_below_level_5_it_is_rejected_without_the_rest_of_its_batch(level):
    user = with_items(b"a", level=level)
    (_, text), _ = batch(user, command(CLAIM), (Op.SET, b"k", b""))
    assert text == "unknown operation 6 in a transaction"
    assert set(user.values()) == {b"q/items/a", b"k"}


@pytest.mark.parametrize(
    ("writable", "is_permitted"),
    [((b"q/claims/", b"q/items/"), True), ((b"q/claims/", b"q/items/a"), False), ((b"q/items/",), False)],
)
def test_it_needs_write_access_to_all_items_and_claims(writable, is_permitted):
    user = with_items(b"a")
    header = Permissions("worker", writable, (b"q/",)).header
    _, session = user.raw(header + pack_command(0, 0, 0, Op.OPEN_SESSION, ()))
    user.raw(header + pack_batch(session, 1, 0, [(Op.GRANT, 8, 1000), command(Claim(b"q", 8))]))
    assert (b"q/claims/a" in user.values()) == is_permitted


@pytest.mark.parametrize("place", [None, "place"])
def test_a_namespace_translates_the_queue_the_place_and_the_result(place):
    user = with_items(b"a")
    user.transact([], (Put(b"app/q/items/b", b"inside"), Put(b"app/place", b"")))
    request = full_request(b"app/", txn.transaction(txn.txn(then=[txn.claim("q", LEASE, place)])))
    (item,), (nothing,) = [request.convert(user.do(request.op, *request.arguments)).results for _ in range(2)]
    assert (item.key, item.value, item.version, nothing) == (b"q/items/b", b"inside", 1, None)
    assert (b"app/place" in user.values()) == (place is None)


def test_it_is_scheduled_like_a_few_puts():
    def cost(*operations):
        return estimate(pack_batch(1, 1, 0, [command(*operations)])).cost

    put = Put(b"k", b"")
    assert cost(put, put) < cost(CLAIM) < cost(*[put] * 5)
