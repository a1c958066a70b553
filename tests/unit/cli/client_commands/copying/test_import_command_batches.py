"""`import` over existing values, which count toward the limit of a transaction."""

import json
from contextlib import nullcontext

import pytest

from tests.unit.cli.programs import run_cli
from tests.unit.client.direct_client import DirectClient
from tests.wording import mentions
from zraft.errors import Unavailable
from zraft.protocol.limits import MAX_CHANGED_BYTES, MAX_LARGE_VALUE_BYTES

KEYS = [f"k{number}" for number in range(8)]
TEXT = json.dumps(dict.fromkeys(KEYS, "new"))


@pytest.fixture
def store(monkeypatch):
    """A client whose keys are so large that a transaction can replace only two."""
    assert 2 * MAX_LARGE_VALUE_BYTES < MAX_CHANGED_BYTES < 3 * MAX_LARGE_VALUE_BYTES
    with DirectClient() as client:
        for key in KEYS:
            client.set(key, bytes(MAX_LARGE_VALUE_BYTES))
        monkeypatch.setattr("zraft.cli.shared.session.CliSession.connect", lambda session: nullcontext(client))
        yield client


def imported(client):
    return [key for key in KEYS if client.get(key) == b"new"]


def test_an_import_replaces_larger_values(store):
    result = run_cli("import", stdin=TEXT)
    assert (result.exit_code, result.stdout) == (0, "imported 8 keys\n")
    assert imported(store) == KEYS


@pytest.mark.slow
def test_a_failure_reports_the_part_of_a_batch_that_was_imported(store, monkeypatch):
    def txn(*arguments, send=store.txn):
        if len(imported(store)) == 6:
            raise Unavailable("txn: timed out")
        return send(*arguments)

    monkeypatch.setattr(store, "txn", txn)
    result = run_cli("import", stdin=TEXT)
    assert result.exit_code == 3
    assert mentions(result.stderr, "imported 6 keys so far")
    assert imported(store) == KEYS[:6]


def test_every_part_of_a_batch_is_fenced(store, monkeypatch):
    def txn(*arguments, send=store.txn, **options):
        if len(imported(store)) == 2:
            store.delete("lock")
        return send(*arguments, **options)

    token = store.set("lock", "")
    monkeypatch.setattr(store, "txn", txn)
    result = run_cli("import", "--fence", f"{token}:lock", stdin=TEXT)
    assert result.exit_code != 0 and imported(store) == KEYS[:2]


@pytest.mark.parametrize("fields", [{}, {"ttl": 600}], ids=["permanent", "expiring"])
@pytest.mark.parametrize(("count", "transactions"), [(128, 1), (129, 1), (2001, 3)])
def test_a_fenced_transaction_writes_up_to_a_thousand_keys(store, count, transactions, fields):
    values = {f"new/{number:04}": str(number) for number in range(count)}
    text = "".join(json.dumps({"key": key, "value": value, **fields}) + "\n" for key, value in values.items())
    result = run_cli("import", "--fence", f"{store.set('lock', '')}:lock", stdin=text)
    assert result.stdout == f"imported {count} keys\n"
    entries = store.range("new/")
    assert {entry.key.decode(): entry.text for entry in entries} == values
    assert len({entry.mod_revision for entry in entries}) == transactions
    assert {bool(entry.lease) for entry in entries} == {bool(fields)}
