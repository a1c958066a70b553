"""The line format of histories: reading, writing, and errors that name the line."""

import json

import pytest

from tests.unit.checker.history_maker import make_history
from tests.wording import facts
from zraft.checker.history import HistoryError, RecordedOperation, parse_line, read_lines, to_line
from zraft.errors import ZraftError

LINE = {"client": 3, "op": "cas", "key": "a", "args": ["1", "2"], "result": True,
        "call": 12.5, "ret": 12.9, "outcome": "ok"}  # fmt: skip


def changed(**fields):
    return json.dumps({**LINE, **fields})


def test_documented_example_round_trips():
    text = '{"client":3,"op":"cas","key":"a","args":["1","2"],"result":true,"call":12.5,"ret":12.9,"outcome":"ok"}'
    operation = parse_line(text)
    assert operation == RecordedOperation(3, "cas", "a", ("1", "2"), True, 12.5, 12.9, "ok")
    assert to_line(operation) == text


def test_history_round_trips():
    history = make_history(1, operations=50, keys=3)
    lines = [to_line(operation) for operation in history]
    back = list(read_lines(["\n", *lines, ""]))
    assert [to_line(operation) for operation in back] == lines
    assert [operation.line for operation in back] == list(range(2, 52))


@pytest.mark.parametrize(
    "text",
    [
        changed(op="get", args=[], result=None),
        changed(op="get", args=[], result=7),
        changed(op="set", args=["v"], result="anything"),
        changed(op="delete", args=[], result=False),
        changed(op="cas", args=[None, "v"], result=False),
        changed(op="append", args=["v"], result="v"),
        changed(op="append", args=["v"], result=None),
        changed(outcome="unknown", result=None, ret=None),
        changed(outcome="fail", ret=None, result="whatever"),
        changed(client="process 5", call=12, ret=12, node="n1"),
    ],
)
def test_valid_lines_are_accepted(text):
    assert parse_line(text)


def test_empty_args_may_be_omitted():
    fields = {name: field for name, field in LINE.items() if name != "args"}
    assert parse_line(json.dumps({**fields, "op": "get", "result": None})).args == ()


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("not json", "not JSON"),
        ("[" * 100_000, "not JSON"),
        ("[1]", "expected a JSON object"),
        (changed(op="put"), "op ... get, set, delete, cas, append ... 'put'"),
        (changed(op=["get"]), "op must be one of"),
        (changed(outcome="lost"), "outcome ... ok, unknown, fail ... 'lost'"),
        (changed(client=None), "client must be"),
        (changed(key=5), "key ... string ... 5"),
        (changed(call=None), "call ... time"),
        (changed(call="1"), "call ... seconds ... '1'"),
        (changed(call=True), "call ... time"),
        (changed(ret=float("nan")), "ret ... time"),
        (changed(ret=10**400), "ret ... time"),
        (changed(ret=None), "ret ... outcome ... ok"),
        (changed(ret=12.4), "12.4 ... before ... 12.5"),
        (changed(args=["1"]), "args of cas ... 2 ... expected, new"),
        (changed(args="12"), "args of cas ... array"),
        (changed(args=["1", None]), "new of cas ... string ... integer ... None"),
        (changed(args=[True, "2"]), "expected of cas ... string ... integer"),
        (changed(args=["1", 2.5]), "new of cas must be"),
        (changed(op="increment", args=["1"], result="1"), "amount of increment ... integer ... '1'"),
        (changed(op="increment", args=[1], result=1), "result of increment ... string ... 1"),
        (changed(op="append", args=[5]), "suffix of append ... string ... 5"),
        (changed(op="set", args=[None]), "value of set must be"),
        (changed(op="get", args=["x"]), "args of get ... 0"),
        (changed(result=None), "result of cas ... true or false ... None"),
        (changed(op="delete", args=[], result=1), "result of delete ... true or false ... 1"),
        (changed(op="get", args=[], result=True), "result of get ... string ... integer ... null ... True"),
        (changed(op="get", args=[], result=["x"]), "result of get must be"),
        (changed(op="append", args=["x"], result=5), "result of append ... string ... null ... 5"),
    ],
)
def test_invalid_line_is_rejected_with_a_one_line_error(text, words):
    with pytest.raises(HistoryError, match=f"^line 2: .*{facts(words)}") as caught:
        list(read_lines([changed(), text]))
    assert isinstance(caught.value, ZraftError)
    assert "\n" not in str(caught.value)


def test_operations_are_formatted_readably():
    assert str(parse_line(changed(), 7)) == 'line 7: client 3 cas "1" "2" -> true  [12.5 .. 12.9]'
    assert str(parse_line(changed(op="set", args=["v"]))) == 'client 3 set "v"  [12.5 .. 12.9]'
    lost = parse_line(changed(op="get", args=[], outcome="unknown", ret=None), 1)
    assert str(lost) == "line 1: client 3 get (unknown)  [12.5 .. ]"
    half = parse_line(changed(op="set", args=["\ud83d"]))
    assert str(half) == r'client 3 set "\ud83d"  [12.5 .. 12.9]'
