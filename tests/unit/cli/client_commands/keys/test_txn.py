"""zraft-cli txn: the JSON format, results and input errors."""

import json

import pytest

from tests.unit.cli.programs import assert_error, run_cli
from tests.wording import mentions
from zraft.client.values import Entries, KeyValue
from zraft.txn import TxnResult, delete, get, increment, key, prefix, put, range, txn


def run(data, *options):
    text = data if isinstance(data, str) else json.dumps(data)
    return run_cli(*options, "txn", stdin=text)


@pytest.fixture
def given(client):
    """Records the submitted transactions. Their comparisons hold unless `client.error` is set."""
    calls = []

    def do(_self, compare, then, otherwise):
        calls.append((compare, then, otherwise))
        entry = KeyValue(b"a", b"\xff", 1, 2, 3)
        return TxnResult(client.error is None, [None, 2, b"v", Entries([entry], 1, False, 9)], 9)

    client.txn = do
    return calls


def test_all_comparisons_and_operations_are_parsed(given):
    data = {
        "compare": [{"key": "a", "value": "1", "version": {">": 2}}, {"prefix": "b/", "count": 0}],
        "then": [
            {"put": "a", "value": {"base64": "/w=="}, "lease": 7},
            {"delete": "b"},
            {"delete_prefix": "c/"},
            {"range": "d/", "limit": 3},
        ],
        "otherwise": [{"txn": {"then": [{"get": "a"}]}}],
    }
    assert run(data).exit_code == 0
    ((compare, then, otherwise),) = given
    expected = [key("a").value == "1", key("a").version > 2, prefix("b/").count == 0]
    assert list(map(repr, compare)) == list(map(repr, expected))
    operations = [put("a", b"\xff", lease=7), delete("b"), delete(prefix("c/")), range("d/", limit=3)]
    assert [each.fields for each in then] == [each.fields for each in operations]
    assert [each.fields for each in otherwise] == [txn(then=[get("a")]).fields]


@pytest.mark.parametrize("name", ["version", "create_revision", "mod_revision", "lease", "count"])
def test_a_number_is_compared_with_inclusive_bounds(given, name):
    assert run({"compare": [{"key": "a", name: {">=": 0, "<=": 5}}]}).exit_code == 0
    assert list(map(repr, given[0][0])) == [f"{key('a')!r}.{name} {bound}" for bound in ("> -1", "< 6")]


def test_a_ttl_may_have_a_unit(given):
    run({"then": [{"put": "a", "value": "", "ttl": "1m30s"}]})
    assert given[0][1][0].fields == put("a", "", ttl=90).fields


def test_an_increment_prints_the_new_value(client):
    def do(_self, _compare, then, _otherwise):
        assert [each.fields for each in then] == [increment("a").fields, increment("b", -5).fields]
        return TxnResult(True, [each.convert([number], 9) for number, each in enumerate(then)], 9)

    client.txn = do
    data = {"then": [{"increment": "a"}, {"increment": "b", "by": -5}]}
    assert run(data).stdout == "done, revision 9\n0\n1\n"
    assert json.loads(run(data, "-o", "json").stdout)["results"] == [0, 1]


def test_results_are_printed_as_text_and_json(given, client):
    assert run({}).stdout_bytes == b"done, revision 9\ndeleted 2\nv\na\t\xff\n"
    answer = json.loads(run({}, "-o", "json").stdout)
    assert (answer["succeeded"], answer["revision"], answer["results"][:3]) == (True, 9, [None, 2, "v"])
    assert answer["results"][3][0]["value"] == {"base64": "/w=="}
    client.error = ValueError()
    result = run({})
    assert (result.exit_code, result.stderr.count("\n")) == (1, 1)
    assert mentions(result.stderr, "comparison failed ... `otherwise` ... revision 9")


@pytest.mark.parametrize(
    ("data", "words"),
    [
        ('{\n "then": [}', "stdin: line 2, column 11: not JSON: "),
        ("", "stdin is empty"),
        ({"then": [{"increment": "a", "by": 1.5}]}, "stdin: then[0].by: expected an integer"),
        ({"then": [{"increment": "a", "by": 2**63}]}, "stdin: then[0]: ... 64-bit"),
        ({"then": [{"increment": "a", "value": "1"}]}, 'stdin: then[0]: unknown field "value" ... by'),
        ('{"then": [], "then": []}', 'stdin: "then" ... twice'),
        ([], "stdin: expected ... object ... a list"),
        pytest.param("[" * 1_000_000, "stdin: too deeply nested", id="deep nesting"),
        ({"compare": [{"key": "a", "version": 10**30}]}, "stdin: compare[0].version: ... at most 19 digits"),
        ({"them": []}, 'stdin: unknown ... "them" ... "then" ... compare, then, otherwise'),
        ({"then": {}}, "stdin: then: expected ... list ... an object"),
        ({"then": [{"get": "a"}] * 129}, "stdin: then: expected at most 128 items, got 129"),
        ({"then": [{"get": "a"}, {"put": "b"}]}, 'stdin: then[1]: ... "value" ... missing'),
        ({"then": [{"put": "b", "value": 5}]}, 'stdin: then[0].value: ... string ... "base64" ... quotes'),
        ({"then": [{"get": "b", "value": "5"}]}, 'stdin: then[0]: unknown ... "value" ... get'),
        ({"then": [{"get": "a", "delete": "a"}]}, "stdin: then[0]: ... one of put, delete"),
        ({"otherwise": [{"txn": {"then": [{}]}}]}, "stdin: otherwise[0].txn.then[0]: ... one of put, delete"),
        ({"compare": [{"key": "a"}]}, "stdin: compare[0]: nothing to compare ... value, version"),
        ({"compare": [{"key": "a", "version": "1"}]}, 'stdin: compare[0].version: ... integer ... a string'),
        ({"compare": [{"key": "a", "version": {"=>": 1}}]}, 'stdin: compare[0].version: unknown ... "=>" ... >='),
        ({"compare": [{"key": "a", "value": {">=": "1"}}]}, "stdin: compare[0].value: ... >= ... ==, !=, < or >"),
        ({"compare": [{"key": "a", "count": {"<=": -(2**63) - 1}}]}, "stdin: compare[0].count: ... int from"),
        ({"compare": [{"key": {"base64": "?"}, "version": 1}]}, "stdin: compare[0].key: not base64: "),
    ],
)  # fmt: skip
def test_input_errors_include_their_location(given, data, words):
    assert_error(run(data), 2, f"zraft-cli: {words}")
    assert given == []


def test_a_transaction_is_read_from_a_file(given, tmp_path):
    (tmp_path / "t.json").write_bytes('{"then": [{"get": "ä"}]}'.encode("utf-16"))
    assert run_cli("txn", tmp_path / "t.json").exit_code == 0
    assert given[0][1][0].fields == get("ä").fields
    assert run_cli("txn", tmp_path / "none.json").exit_code == 2


@pytest.mark.parametrize(
    ("data", "text"),
    [
        ({"then": [{"set": "a", "value": ""}]}, 'then[0]: unknown ... "set" ... "put"'),
        ({"then": [{"put": "a", "value": "", "ttl": "5"}]}, "then[0].ttl: ... number ... seconds"),
        ({"then": [{"put": "a", "value": "", "ttl": 0}]}, "then[0]: put: ... lease ... from 1"),
        ({"then": [{"put": "a", "value": "", "ttl": 5, "lease": 7}]}, "then[0]: put: ... lease or ... ttl"),
        ({"then": [{"txn": {}, "ttl": 5}]}, 'then[0]: "ttl" ... belongs ... put'),
        ({"compare": [{"key": "a", "version": {}}]}, "compare[0].version: nothing to compare"),
    ],
)
def test_invalid_fields_are_rejected_before_the_request(given, data, text):
    result = run(data)
    assert (result.exit_code, given) == (2, []) and mentions(result.stderr, text)
