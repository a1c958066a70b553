"""`ttl=` and `fence=` on every write, against a real state machine in virtual time."""

from datetime import timedelta
from types import SimpleNamespace

import pytest

from tests.unit.client.direct_client import DirectClient
from zraft.errors import InvalidRequest, KeyNotFound, LeaseNotFound, LockLost, OutcomeUnknown
from zraft.protocol.codec import Op
from zraft.txn import key, put, txn


@pytest.fixture
def client(patient_clients):
    with DirectClient() as client:
        client.set("a", "old")
        yield client


ALWAYS_HELD = SimpleNamespace(held=key("absent").version == 0)


def fence_of(client):
    return SimpleNamespace(held=key("lock").create_revision == client.set("lock", ""))


PUTS = {
    "set": lambda client, **options: client.set("a", "new", **options),
    "cas": lambda client, **options: client.cas("a", client.get("a"), "new", **options),
    "set_many": lambda client, **options: client.set_many({"a": "new"}, **options),
    "transact": lambda client, fence=None, **options: client.transact(
        lambda t: t.set("a", "new", **options), fence=fence
    ),
    "txn": lambda client, fence=None, **options: client.txn([], [txn([], [put("a", "new", **options)])], fence=fence),
}
WRITES = {
    **PUTS,
    "delete": lambda client, fence: client.delete("a", fence=fence),
    "delete_prefix": lambda client, fence: client.delete_prefix("a", fence=fence),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", PUTS)
def test_a_key_expires_after_its_latest_ttl(client, name):
    for _ in range(2):
        PUTS[name](client, ttl=timedelta(seconds=5), fence=fence_of(client))
        client.delete("lock")
        client.advance(4)
        assert client.get("a") == b"new"
    client.advance(1)
    assert client.get("a") is None


@pytest.mark.parametrize("name", PUTS)
def test_rewriting_a_key_does_not_accumulate_leases(name):
    with DirectClient() as client:
        for _ in range(5):
            PUTS[name](client, ttl=86_400)
        assert [lease.id for lease in client.leases()] == [client.get_entry("a").lease]
        client.delete("a")
        assert client.leases() == []


@pytest.mark.slow
@pytest.mark.parametrize("name", WRITES)
def test_a_fenced_write_requires_the_lock(client, name):
    stale = fence_of(client)
    client.delete("lock")
    current = fence_of(client)
    with pytest.raises(LockLost, match=f"^{name}: "):
        WRITES[name](client, fence=stale)
    assert client.get("a") == b"old"
    WRITES[name](client, fence=current)
    assert client.get("a") != b"old"


@pytest.mark.parametrize("fence", [None, ALWAYS_HELD], ids=["plain", "fenced"])
@pytest.mark.parametrize("name", ["set", "cas", "set_many", "transact"])
def test_only_put_keeps_a_ttl_with_lease_none(client, name, fence):
    client.set("a", "old", ttl=60)
    PUTS[name](client, lease=None, fence=fence)
    entry = client.get_entry("a")
    assert (entry.value, entry.lease) == (b"new", 0)


def test_an_unknown_lease_of_the_caller_is_not_retried(client):
    with pytest.raises(LeaseNotFound, match=r"^txn: lease 7 "):
        client.txn([], [put("a", "", ttl=5), put("b", "", lease=7)])
    assert client.leases() == []


def test_a_failed_comparison_is_not_a_lost_lock(client):
    fence = fence_of(client)
    assert client.cas("a", None, "new", fence=fence) is False
    assert client.delete("a", expected="other", fence=fence) is False
    assert client.delete("absent", fence=fence) is False


def test_puts_that_are_not_executed_leave_no_lease(client):
    assert not client.cas("a", None, "new", ttl=60)
    with pytest.raises(LockLost):
        client.set_many({"a": "", "b": ""}, ttl=60, fence=SimpleNamespace(held=key("lock").version == 1))
    with pytest.raises(KeyNotFound):
        client.txn([], [put("absent", ttl=60)])
    client.txn([key("a").version == 0], [put("b", "", ttl=60), put("c", "", ttl=7)], [put("d", "", ttl=7)])
    assert [(lease.id, lease.ttl) for lease in client.leases()] == [(client.get_entry("d").lease, 7)]


def test_cleanup_neither_deletes_a_write_in_doubt_nor_hides_a_result(client):
    client.set("b", "", ttl=60)  # learns the level
    client.lost = (Op.TRANSACTION,)
    with pytest.raises(OutcomeUnknown):
        client.set("a", "new", ttl=60)
    assert client.get("a") == b"new"
    client.lost = (Op.REVOKE,)
    assert client.cas("a", None, "", ttl=60) is False


@pytest.mark.slow
def test_set_many_gives_every_key_its_ttl(client):
    client.set_many({f"k{number}": "" for number in range(600)}, ttl=5)
    assert len(client.range("k")) == 600
    client.advance(5)
    assert client.range("k") == []


@pytest.mark.parametrize(
    ("call", "text"),
    [
        (lambda client: client.set("a", 5, ttl=60), "value .*bytes or str"),
        (lambda client: client.set("a", None, ttl=60), "value .*bytes or str, not NoneType"),
        (lambda client: client.set("a", None, lease=7), "value .*bytes or str, not NoneType"),
        (lambda client: client.set("a", None, fence=ALWAYS_HELD), "value .*bytes or str, not NoneType"),
        (lambda client: client.set("a", "", ttl="60"), "set: .*timedelta, not str"),
        (lambda client: client.set("a", "", ttl=60, fence=7), "set: fence must be"),
        (lambda client: client.cas("a", "old", None, ttl=60), "value .*bytes or str"),
        (lambda client: client.cas("a", "old", "", ttl=60, lease=7), "cas: .*lease or .*ttl"),
        (lambda client: client.set_many([("a", "")]), "set_many: expected a mapping"),
        (lambda client: client.set_many({**dict.fromkeys(map(str, range(300)), ""), "z": 1}, ttl=60), "not int"),
        (lambda client: client.txn([], [put("a", "", ttl=60), put("a", "")]), "txn: .* put a key twice"),
        (lambda client: client.range("a", limit="3"), "range: `limit` .* int"),
    ],
)
def test_invalid_arguments_are_rejected_before_anything_is_written(client, call, text):
    before = client.machine.last_applied
    with pytest.raises((TypeError, InvalidRequest), match=text):
        call(client)
    assert client.machine.last_applied == before
