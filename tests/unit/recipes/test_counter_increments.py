"""`increment`, and when a `Counter` falls back to compare-and-swap."""

import pytest

import zraft
from tests.unit.client.batches import count_commands
from tests.wording import facts
from zraft.protocol.limits import MAX_SIGNED
from zraft.recipes import Counter, Lock
from zraft.txn import increment, key, put


def commands_of(node, call):
    node.items.clear()
    return call(), count_commands(node.items)


def test_increment_returns_the_new_value(client):
    assert [client.increment("n"), client.increment("n", -5), client.increment("n", True)] == [1, -4, -3]
    assert client.txn([key("n").value == "-3"], [increment("n", 3), put("a", ""), increment("m")]).results == [
        0,
        None,
        1,
    ]


@pytest.mark.parametrize("amount", [2.0, "1", None, MAX_SIGNED + 1, pytest.param(10**5000, id="huge")])
def test_an_invalid_amount_never_reaches_the_cluster(node, client, amount):
    with pytest.raises(zraft.InvalidRequest, match=facts("amount ... integer")):
        client.increment("n", amount)
    assert node.items == []


def test_an_increment_and_a_counter_keep_a_ttl(client):
    client.set("n", "1", ttl=60)
    lease = client.get_entry("n").lease
    assert (client.increment("n"), client.get_entry("n").lease) == (2, lease)
    assert (Counter(client, "n").add(), client.get_entry("n").lease) == (3, lease)
    assert (Counter(client, "n").add(2**64), client.get_entry("n").lease) == (2**64 + 3, lease)


def test_a_lost_lock_adds_nothing(client):
    with Lock(client, "lock") as lock:
        assert client.increment("n", fence=lock) == Counter(client, "m").add(fence=lock) == 1
        client.delete_prefix("lock/")
        for add in (lambda: client.increment("n", fence=lock), lambda: Counter(client, "m").add(fence=lock)):
            with pytest.raises(zraft.LockLost):
                add()
    assert client.get_many(["n", "m"]) == [b"1", b"1"]


def test_a_counter_needs_one_command_whoever_added_last(node, client, other):
    client.set("n", "1")
    other.increment("n")
    assert commands_of(node, Counter(client, "n").add) == (3, 1)


@pytest.mark.parametrize(
    ("stored", "amount"), [("", 1), ("007", 1), (" 7\n", 1), (str(MAX_SIGNED), 1), (str(10**30), -1), ("1", 10**30)]
)
def test_a_counter_accepts_what_an_increment_rejects(node, client, stored, amount):
    client.set("n", stored)
    with pytest.raises(zraft.InvalidRequest, match="64"):
        client.increment("n", amount)
    tickets, start = Counter(client, "n"), int(stored or 0)
    assert tickets.add(amount) == start + amount
    assert commands_of(node, tickets.add) == (start + amount + 1, 1)


def test_a_counter_returns_to_increments_when_its_value_fits_again(node, client, other):
    tickets = Counter(client, "n")
    tickets.add(10**30)
    client.delete("n")
    assert (tickets.add(), other.increment("n")) == (1, 2)
    assert commands_of(node, tickets.add) == (3, 1)


def test_a_counter_does_not_retry_other_rejections(node, client, store):
    client.set("a", "")
    store.machine.set_quota(1)
    node.items.clear()
    with pytest.raises(zraft.QuotaExceeded):
        Counter(client, "n").add()
    assert count_commands(node.items) == 1
