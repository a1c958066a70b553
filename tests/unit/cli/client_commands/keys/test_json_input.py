"""Keys and values as JSON: round trips and `import`."""

import io
import json
import subprocess
import sys
from contextlib import redirect_stdout
from unittest.mock import Mock

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.unit.cli.fake_client import recording
from tests.unit.cli.programs import assert_error, outcome, run_cli
from tests.unit.node.offline.old_cluster import make_node
from tests.wording import mentions
from zraft.cli.client_commands.keys.json_input import InputError, _reject_duplicates, to_bytes
from zraft.cli.shared.output import json_bytes, print_json
from zraft.errors import Unavailable
from zraft.txn import TxnResult, put


@pytest.mark.thorough
@given(st.binary(max_size=40) | st.text(max_size=20).filter(str.isprintable).map(str.encode))
def test_bytes_round_trip_through_json(data):
    assert to_bytes(json.loads(json.dumps(json_bytes(data))), "") == data


def test_import_explains_that_records_must_fit_on_one_line():
    result = run_cli("import", stdin='{\n  "key": "a",\n  "value": "1"\n}\n')
    assert result.exit_code == 2 and "stdin: line 1, column 2: not JSON: " in result.stderr
    assert mentions(result.stderr, "at the end ... one record per line")


@pytest.mark.parametrize("error", [Unavailable("no leader"), KeyboardInterrupt()], ids=["error", "Ctrl-C"])
@pytest.mark.parametrize("command", [("import", "-"), ("delete", "--prefix", "k", "--yes")], ids=["import", "delete"])
def test_an_interrupted_bulk_command_reports_its_progress(client, monkeypatch, command, error):
    answers = [TxnResult(True, [1], 9), error]

    def txn(_self, compare, then, otherwise=()):
        if not then:  # the check of the permissions
            return TxnResult(True, [], 9)
        answer = answers.pop(0)
        if isinstance(answer, BaseException):
            raise answer
        return answer

    client.txn = txn
    client.data[b"k"] = b"v"
    monkeypatch.setattr("zraft.cli.client_commands.copying.import_command.MAX_PUTS", 1)
    result = run_cli(*command, stdin='{"key": "a1", "value": "1"}\n{"key": "a2", "value": "1"}\n')
    assert result.exit_code in (3, 130)
    assert mentions(result.stderr, f"{command[0]} ... 1 key ... again")


@pytest.mark.slow
def test_characters_missing_from_the_locale_are_escaped():
    code = "from zraft.cli.shared import program, output; output.print_json('€😀'); output.print_table(['ä'], [['€']])"
    done = subprocess.run([sys.executable, "-c", code], env={"PYTHONIOENCODING": "latin-1"}, capture_output=True)
    data, *table = done.stdout.decode("latin-1").splitlines()
    assert (json.loads(data), table) == ("€😀", ["ä", "\\u20ac"]), done.stderr


def test_json_can_be_printed_to_a_string_buffer():
    with redirect_stdout(io.StringIO()) as printed:
        print_json("ä")
    assert printed.getvalue() == '"ä"\n'


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("indent", [None, 2])
def test_import_accepts_a_plain_object(client, indent, encoding):
    puts = []
    client.txn = recording(puts)
    text = json.dumps({"version": '{"key": 1}', "b": {"base64": "/w=="}}, indent=indent)
    assert outcome(run_cli("import", stdin=text.encode(encoding))) == (0, "imported 2 keys\n", "")
    assert puts == [put("version", '{"key": 1}').fields, put("b", b"\xff").fields]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ('{"key": "a", "valeu": "1"}', 'did you mean "value"?'),
        ('{"Key": "a", "Value": "1"}', 'unknown field "Key"'),
        ('{"k": "a", "v": "1"}\n{"k": "b", "v": "2"}', 'line 1: unknown field "k"'),
        ('{"a": "1", "b": 2}', 'field "b": value: expected a string'),
        ('{"a": "1", "a": "2"}', "twice"),
        ('{"key": "a", "value": "1", "ttl": 0}', "ttl: expected more than 0"),
        ('{"key": "a", "value": "1", "lease": 7, "left": "1h"}', "left: expected a number"),
        ('{"key": "a", "value": "1", "expires_at": 1800000000000}', "expires_at: expected 0 to"),
        ('{"key": "a", "value": "1", "ttl": NaN}', "ttl: expected 0 to"),
        ('{\n"a": "1"\n"b": "2"}', "line 3, column 1"),
    ],
)
def test_import_rejects_an_ambiguous_or_invalid_object(client, text, message):
    result = run_cli("import", stdin=text)
    assert (result.exit_code, client.made_with) == (2, []) and message in result.stderr


@pytest.mark.parametrize("text", ["{}", "{\n}\n", "[]"])
def test_import_accepts_an_empty_object_or_list(client, text):
    assert outcome(run_cli("import", stdin=text)) == (0, "imported 0 keys\n", "")


@pytest.mark.parametrize("command", ["import", "txn"])
@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ('```json\n{"a": "1"}\n```\n', "line 1, column 1 ... '`'"),
        ('{\n  # keys\n  "a": "1"\n}\n', "line 2, column 3 ... '#'"),
        ('{\n  "a": "1"\n}\n/* end */\n', "line 4, column 1 ... '/'"),
        ('{"key": "a", "value": "1"} // one\n', "line 1, column 28 ... '/'"),
        ("{\u201ca\u201d: \u201c1\u201d}", r"line 1, column 2 ... double quotes at '\u201c'"),
        ('{"a":\u00a0"1"}', r"line 1, column 6 ... '\xa0"),
        ("db:\n  host: x\n", "line 1, column 1: not JSON"),
        ('{"key": "a', "line 1, column 9 ... Unterminated string at '\"'"),
    ],
)
def test_a_syntax_error_shows_its_position_and_symbol(client, command, text, cause):
    assert_error(run_cli(command, stdin=text), 2, f"zraft-cli: stdin: {cause}")


@pytest.mark.parametrize("command", ["import", "txn"])
@pytest.mark.parametrize("text", ["%s\n", "secret %s\n", "7%s\n", '{"a": %s}'])
def test_a_syntax_error_shows_no_part_of_a_secret_key(client, command, text):
    secret = "Qw-9{*QiTwu/wv/5*>aC7]v?]G+.fSko3M?A}9va"
    result = run_cli(command, stdin=text % secret)
    assert_error(result, 2, "zraft-cli: stdin: line 1")
    assert secret[:4] not in result.stderr


@pytest.mark.parametrize(
    ("command", "text"),
    [
        ("import", b'{"a": Zq97531}'),
        ("import", b'{"a": "b"Zq97531"}'),
        ("import", b'{"a": "Zq97531'),
        ("import", b"A=Zq97531"),
        ("import", b'{"a": 97531}'),
        ("import", b'{"a": 97531975319753197531975319}'),
        ("import", b'{"a": ["Zq97531"]}'),
        ("import", b'{"a": {"b": "Zq97531"}}'),
        ("import", b'{"a": "\xe9Zq97531"}'),
        ("import", b'["Zq97531"]'),
        ("import", b'{"key": "a", "value": "", "ttl": "Zq97531"}'),
        ("import", b'{"key": "a", "flags": 0, "value": "Zq97531"}'),
        ("import", b'{"kvs": ["Zq97531"]}'),
        ("txn", b'{"then": {"put": "a", "value": "Zq97531"}}'),
        ("txn", b'{"then": [["put", "a", "Zq97531"]]}'),
        ("txn", b'{"then": [{"put": "a", "value": 97531}]}'),
        ("txn", b'{"then": [{"put": "a", "value": "", "ttl": "Zq97531"}]}'),
        ("txn", b'{"compare": [{"key": "a", "version": "Zq97531"}]}'),
    ],
)
def test_no_error_shows_a_value(client, command, text):
    result = run_cli(command, stdin=text)
    assert_error(result, 2, "zraft-cli: stdin: ")
    assert "Z" not in result.stderr and "975" not in result.stderr


@pytest.mark.parametrize(
    ("command", "function", "status", "message"),
    [
        ("import", "copying.import_file._parse", 2, "stdin: not enough memory ... one record per line"),
        ("txn", "keys.txn.parse", 2, "stdin: not enough memory ... split"),
        ("import", "copying.import_command.check_keys", 1, "not enough memory"),
    ],
)
def test_a_lack_of_memory_is_an_error_of_one_line(client, monkeypatch, command, function, status, message):
    monkeypatch.setattr(f"zraft.cli.client_commands.{function}", Mock(side_effect=MemoryError))
    assert_error(run_cli(command, stdin="[]"), status, f"zraft-cli: {message}")


@pytest.mark.parametrize("command", ["import", "txn"])
@pytest.mark.parametrize("depth", [600, 3000, 500_000])
def test_deep_nesting_is_a_usage_error(client, command, depth):
    """Depending on the depth and the Python version, the parser, the validation or the message reaches its limit."""
    result = run_cli(command, stdin='{"then": [{"txn": ' * depth + "{}" + "}]}" * depth)
    assert_error(result, 2, "zraft-cli: stdin: ")


@pytest.mark.parametrize("text", ['{"a": "%s"}', '{\n"a": "%s",\n"b": "%s"}', '[\n{"key": "%s",\n"value": "%s"}]'])
def test_import_limits_what_it_parses_at_once_but_not_the_number_of_lines(client, monkeypatch, text):
    monkeypatch.setattr("zraft.cli.client_commands.copying.import_file.MAX_DOCUMENT_CHARACTERS", 1 << 20)
    filler = "-" * (1_100_000 // text.count("%s"))
    assert_error(run_cli("import", stdin=text.replace("%s", filler)), 2, "zraft-cli: stdin: ... larger than 1 MiB")
    lines = (json.dumps({"key": "a", "value": "-" * 600_000}) + "\n") * 3
    assert run_cli("import", stdin=lines).stdout == "imported 3 keys\n"


@pytest.mark.parametrize(
    ("arguments", "limit"), [(["txn"], "32 MiB"), (["get", "k", "--credentials"], "1 MiB")], ids=["txn", "credentials"]
)
def test_a_huge_file_is_refused_without_reading_it(tmp_path, arguments, limit):
    with open(tmp_path / "huge", "wb") as file:
        file.truncate(64 << 20)
    result = run_cli(*arguments, str(tmp_path / "huge"))
    assert result.exit_code == 2 and mentions(result.stderr, f"huge: too large ... {limit}")


def test_a_nested_transaction_has_no_other_fields(client):
    result = run_cli("txn", stdin='{"then": [{"txn": {}, "lease": 7}]}')
    assert_error(result, 2, 'zraft-cli: stdin: then[0]: unknown field "lease"')


def test_a_repeated_key_is_found_without_comparing_all_pairs():
    compared = []

    class Name(str):
        __hash__ = str.__hash__

        def __eq__(self, other):
            compared.append(other)
            return super().__eq__(other)

    with pytest.raises(InputError, match='"298" is given twice'):
        _reject_duplicates([(Name(number), "") for number in (*range(300), 298)])
    assert len(compared) < 300


@pytest.mark.parametrize("command", ["import", "txn"])
@pytest.mark.parametrize("valid_lines", [0, 3000])
@pytest.mark.parametrize(("encoding", "invalid"), [("utf-8", "é.".encode("cp1252")), ("utf-16", b"\xdc\xdc\0\0")])
def test_text_in_another_encoding_is_located(command, valid_lines, encoding, invalid):
    valid = '{"key": "\ufffd\u010a", "value": "1"}\r\n' * valid_lines + '{"key": "caf'
    result = run_cli(command, stdin=valid.encode(encoding) + invalid)
    assert_error(result, 2, f"zraft-cli: stdin: line {valid_lines + 1}: not {encoding.upper()} ... save")


def test_import_names_the_command_that_reads_a_backup(tmp_path):
    [snapshot] = make_node(tmp_path).glob("*.snapshot")
    result = run_cli("import", str(snapshot))
    assert result.exit_code == 2 and "export --backup" in result.stderr


@pytest.mark.parametrize(
    ("data", "cause"),
    [(bytes(16) + b"\xed\xda\x0c\xed", "not UTF-32"), ('{"a": "1"}'.encode("utf-16")[:-1], "not UTF-16")],
    ids=["etcd snapshot", "truncated"],
)
def test_import_rejects_binary_files_and_damaged_text(data, cause):
    result = run_cli("import", stdin=data)
    assert result.exit_code == 2 and cause in result.stderr
