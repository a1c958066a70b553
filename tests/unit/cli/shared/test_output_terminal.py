"""Output on a terminal: escaping, column widths and truncation."""

import json
from types import SimpleNamespace

import pytest

from tests.unit.cli.programs import run_chaos, run_cli, run_cluster, run_node
from zraft.errors import InvalidRequest
from zraft.txn import TxnResult

CONTROLS = "web\x1b]0;title\x07\x9b\u202e\x7f"


@pytest.fixture(autouse=True)
def on_terminal(terminal, monkeypatch):
    terminal("shared.output")
    monkeypatch.setenv("COLUMNS", "80")


def assert_escaped(result):
    assert "title" in result.output and result.output.replace("\n", "").isprintable(), ascii(result.output)


@pytest.mark.parametrize("output", ["text", "json"])
@pytest.mark.parametrize("line", ["range web", "lease show 1", "txn"])
def test_stored_data_is_escaped(client, line, output):
    data = CONTROLS.encode()
    client.data[data] = data
    client.show_lease = lambda *_: SimpleNamespace(id=1, ttl=5, left=4, revision=7, keys=[data], owner="")
    client.txn = lambda *_: TxnResult(True, [data], 7)
    assert_escaped(run_cli("-o", output, *line.split(), stdin="{}"))


def test_escaped_json_decodes_to_the_original_text(client):
    text = CONTROLS + "\U000e0001日本"
    client.data[b"k"] = text.encode()
    assert json.loads(run_cli("get", "k", "-o", "json").stdout)["value"] == text


def test_arguments_are_escaped_in_errors_and_results(client, tmp_path):
    client.error = InvalidRequest(f"{CONTROLS} is not a member")
    assert_escaped(run_cli("leader", "transfer", CONTROLS))
    assert_escaped(run_cli(CONTROLS))
    assert_escaped(run_node(tmp_path / CONTROLS))
    assert_escaped(run_cli("auth", "init", tmp_path / CONTROLS))
    assert_escaped(run_cluster("--init", tmp_path / CONTROLS / "configs"))


def test_client_names_in_a_history_are_escaped():
    read = {
        "client": CONTROLS,
        "op": "get",
        "key": "a",
        "args": [],
        "result": "1",
        "call": 1,
        "ret": 2,
        "outcome": "ok",
    }
    assert_escaped(run_chaos("check", "-", stdin=json.dumps(read)))


@pytest.mark.parametrize("length", [51, 200])
@pytest.mark.parametrize("command", ["range", "range --keys-only", "watch"])
def test_keys_are_never_truncated(client, command, length):
    key = "k" * length
    client.data[key.encode()] = b"v"
    assert key in run_cli(*command.split(), key).stdout


def test_an_oversized_key_does_not_widen_other_rows(client):
    client.data.update({b"a": b"v", b"k" * 200: b"v"})
    assert run_cli("range", "").stdout.splitlines()[1] == "a    v      6         2"


def test_columns_account_for_wide_and_combining_characters(client):
    client.data.update({"日本語".encode(): "語".encode() * 100, "e\u0301".encode(): b"v"})
    assert run_cli("range", "").stdout.splitlines()[1:] == [
        f"e\u0301       {'v':53}  6         2",
        f"日本語  {'語' * 20}... 300 bytes  6         2",
    ]


@pytest.mark.parametrize("text", ["5\u202f€\u00a0net", "東京\u3000本社", "می\u200cخواهم", "👩\u200d💻 ❤\ufe0f"])
def test_spaces_and_joiners_are_escaped_in_keys_but_not_in_values(client, text):
    client.data.clear()
    client.data[text.encode()] = text.encode()
    client.txn = lambda *_: TxnResult(True, [text.encode()], 7)
    key, value, *_ = run_cli("range").stdout.splitlines()[1].split("  ")
    assert value == text and key.isprintable()
    assert run_cli("txn", stdin="{}").stdout.endswith(f"\n{text}\n")


def test_spaces_at_the_ends_of_a_key_are_marked(client):
    client.data.clear()
    client.data.update(dict.fromkeys((b" k", b"k", b"k ", b"k k"), b"v"))
    keys = [row.split("  ")[0] for row in run_cli("range").stdout.splitlines()[1:]]
    assert keys == [r"\x20k", "k", r"k\x20", "k k"]
