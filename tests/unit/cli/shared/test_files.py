"""Input that never ends, or is far too large, is refused before it fills the memory."""

import io
import json

import pytest

from tests.unit.cli.programs import assert_error, run_chaos, run_cli
from zraft.auth import directory
from zraft.recipes.replicated.store.transfer import MAGIC
from zraft.txn import TxnResult

MIB = 1024 * 1024


class Endless(io.RawIOBase):
    """`start`, followed by zeros. Reading more than 2 MiB fails the test."""

    def __init__(self, start=b""):
        self._start, self._count = io.BytesIO(start), 0

    def readable(self):
        return True

    def readinto(self, buffer):
        self._count += len(buffer)
        assert self._count <= 2 * MIB
        buffer[:] = self._start.read(len(buffer)).ljust(len(buffer), b"\0")
        return len(buffer)


def test_a_password(tmp_path):
    directory.create(tmp_path)
    result = run_cli("auth", "set-password", tmp_path, "admin", stdin=io.BufferedReader(Endless()))
    assert_error(result, 2, "zraft-cli: stdin: too large ... 1 MiB")


def test_another_kind_of_file_is_not_read_as_a_dump():
    result = run_cli("objects", "load", "name", "-", stdin=io.BufferedReader(Endless()))
    assert_error(result, 2, "zraft-cli: stdin: this is not a file from ... objects dump")


def test_a_dump(monkeypatch):
    monkeypatch.setattr("zraft.cli.client_commands.coordination.objects.MAX_DUMP_BYTES", MIB)
    result = run_cli("objects", "load", "name", "-", stdin=io.BufferedReader(Endless(MAGIC)))
    assert_error(result, 2, "zraft-cli: stdin: too large ... 1 MiB")


def test_a_history(monkeypatch):
    monkeypatch.setattr("zraft.cli.chaos_commands.run.MAX_HISTORY_BYTES", MIB)
    assert_error(run_chaos("check", "-", stdin=io.BufferedReader(Endless())), 2, "zraft-chaos: stdin: too large")


@pytest.mark.parametrize("element", ['{"txn": {"then": [{"get": "a"}]}}', "[[]]", "0"])
def test_a_transaction_is_measured_before_it_is_parsed(monkeypatch, element):
    monkeypatch.delattr("zraft.cli.client_commands.keys.txn.parse")
    result = run_cli("txn", stdin=f'{{"then": [{",".join([element] * 70_000)}]}}')
    assert_error(result, 2, "zraft-cli: stdin: too large ... 1,024 ... split")


def test_neither_the_most_operations_nor_the_contents_of_a_value_are_too_many(client):
    client.txn = lambda *_: TxnResult(succeeded=True, revision=1, results=[])
    put = {"put": {"base64": "YQ=="}, "value": {"base64": "YQ=="}, "lease": 0, "ttl": "5m"}
    then = [*[{"txn": {"then": [put] * 127}}] * 8, {"put": "k", "value": '\\",]}' * 70_000}]
    assert run_cli("txn", stdin=json.dumps({"then": then})).exit_code == 0
