"""zraft-chaos check, and errors of zraft-chaos run."""

import json

import pytest

from tests.unit.cli.fake_client import member, report, silent
from tests.unit.cli.programs import run_chaos as run
from tests.wording import facts
from zraft.cli.chaos_commands import run as chaos_run
from zraft.cli.shared.program import Failure
from zraft.diagnosis import ClusterView


def line(client, op, args, result, call, ret, outcome):
    fields = {"client": client, "op": op, "key": "k", "args": args, "result": result, "call": call, "ret": ret}
    return json.dumps({**fields, "outcome": outcome}) + "\n"


GOOD = line(1, "set", ["1"], None, 0, 1, "ok") + line(2, "get", [], "1", 2, 3, "ok")
STALE = GOOD + line(2, "get", [], None, 4, 5, "ok")


@pytest.fixture
def history(tmp_path):
    return tmp_path / "history.jsonl"


def test_a_linearizable_history(history):
    history.write_text(GOOD)
    result = run("check", str(history))
    assert (result.exit_code, result.stdout) == (0, "linearizable: 2 operations on 1 keys\n")
    assert run("check", "-", stdin=GOOD).exit_code == 0


def test_a_stale_read_is_reported_with_its_line(history):
    history.write_text(STALE)
    result = run("check", str(history))
    assert result.exit_code == 1
    assert "line 3: client 2 get -> null  [4 .. 5]" in result.stdout
    verdict = json.loads(run("check", "-o", "json", str(history)).stdout)
    assert (verdict["verdict"], verdict["key"], verdict["operations"]) == ("not linearizable", "k", 3)
    assert 3 in verdict["lines"]


def test_a_timeout_gives_no_verdict(history):
    history.write_text(GOOD)
    result = run("check", str(history), "--timeout", "1e-9")
    assert result.exit_code == 2 and result.stdout.startswith("no verdict: ")


@pytest.mark.parametrize(
    ("text", "words"),
    [("", "this history is empty"), (line(1, "set", ["1"], None, 0, None, "unknown"), "no operation in this history")],
)
def test_a_history_that_proves_nothing(history, text, words):
    history.write_text(text)
    result = run("check", str(history))
    assert result.exit_code == 2 and result.stdout.startswith("no verdict: ") and words in result.stdout
    assert json.loads(run("check", "-o", "json", str(history)).stdout)["verdict"] == "no verdict"


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_history_with_a_byte_order_mark(history, encoding):
    history.write_bytes(GOOD.replace("\n", "\r\n").encode(encoding))
    assert run("check", str(history)).exit_code == 0


@pytest.mark.parametrize("text", ["{", "[]\n", '{"op":"steal"}\n'])
def test_a_malformed_history_is_rejected(history, text):
    history.write_text(GOOD + text)
    result = run("check", str(history))
    assert result.exit_code == 2 and result.stdout == ""
    assert result.stderr.startswith(f"zraft-chaos: {history}: line 3: ") and len(result.stderr.splitlines()) == 1


def test_files_that_cannot_be_read(history):
    assert run("check", str(history)).exit_code == 2
    history.write_bytes(b"\xff")
    result = run("check", str(history))
    assert result.exit_code == 2 and "not UTF-8" in result.stderr


def test_run_rejects_misleading_output_paths(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for arguments in (("--history", "-"), ("--report", "-"), ("--report", "run.json")):
        assert run("run", *arguments).exit_code == 2
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize(
    "arguments",
    [("--faults", "actors,meteors"), ("--faults", ","), ("--duration", "0"), ("--nodes", "4"), ("--clients", "0")],
)
def test_run_rejects_invalid_options(arguments):
    result = run("run", *arguments)
    assert result.exit_code == 2
    if "meteors" in arguments[1]:
        assert "'meteors'" in result.stderr and "partitions" in result.stderr


def test_run_rejects_unwritable_output_paths(tmp_path):
    for option in ("--history", "--report"):
        result = run("run", "--duration", "1", option, str(tmp_path / "missing" / "file"))
        assert result.exit_code == 2 and "missing" in result.stderr and "Traceback" not in result.stderr


def test_run_uses_the_current_members():
    """n3, which the configuration names, was removed and stopped; n4 was added."""
    members = [member(1), member(2), member(4)]
    reports = [report(f"n{number}", number, members=members) for number in (1, 2, 4)]
    found = chaos_run._members(ClusterView([*reports, silent(3)]))
    assert [node["node"] for node in found] == ["n1", "n2", "n4"]
    with pytest.raises(Failure, match=facts("n4 ... not responding ... all members")):
        chaos_run._members(ClusterView([*reports[:2], silent(3)]))
