"""A row says "holds" only for what the run has observed."""

import io

import pytest

from zraft.chaos.injector import Injected
from zraft.chaos.recorder import Recorder
from zraft.chaos.report import render
from zraft.chaos.result import make_result
from zraft.chaos.runner import ChaosPlan, Observations
from zraft.chaos.verdict import Holds
from zraft.chaos.watch import Sample
from zraft.checker.linearizability import check
from zraft.cli.chaos_commands.run import _print


def result_of(*kinds, deaths=None, complaints=None, accounts=()):
    """Return the result of a one-second run with these faults, and without operations."""
    faults = [Injected(kind, "applier", ("n1",), 0.5, 0.5) for kind in kinds]
    seen = Observations(Recorder(lambda: 0.0, io.StringIO()), faults, served_after_s=0.1, was_read=True)
    seen.deaths, seen.accounts = {"n1": deaths or {}}, accounts
    seen.samples = [Sample(0.0, "n1", "leader", 1)]
    return make_result(ChaosPlan(1.0, 1, kinds, 1, 1), ["applier"], seen, check([], lambda: 0.0, 1.0), complaints)


def test_checks_without_observations_are_not_checked():
    rows = {row.title: row for row in result_of("damage", accounts=["a1", "a2"]).rows}
    checked = [title for title, row in rows.items() if row.holds is not Holds.NOT_CHECKED]
    assert checked == ["recovery", "faults took effect"]


def test_a_passing_run_shows_what_was_not_checked_in_every_format(capsys):
    result = result_of("drop")
    data = result.as_json()
    assert data["verdict"] == "holds"
    assert {row["holds"] for row in data["rows"]} == {"holds"}, "scripts take any other value for a failure"
    assert [row["name"] for row in data["rows"] if row["checked"]] == ["serves again"]
    html = render(result)
    assert '<td>no crashes</td><td class="unchecked">not checked</td>' in html
    assert "no crashes, faults took effect)</span>" in html
    _print(result, as_json=False)
    *_, caveat, last = capsys.readouterr().out.splitlines()
    assert caveat.startswith("not checked: linearizable, ")
    assert last == "verdict: all holds", "scripts compare this line"


def test_a_crash_fails_the_run():
    assert result_of("drop", complaints=["n1 exited unexpectedly"]).holds is Holds.NO


@pytest.mark.parametrize(
    ("kinds", "deaths", "holds", "text"),
    [
        ("actors pauses", {}, Holds.UNKNOWN, "no actor was seen to die"),
        ("actors", {"consensus": 1}, Holds.UNKNOWN, "no actor was seen to die"),
        ("actors actors drop", {"applier": 1}, Holds.YES, "3 requested, 1 confirmed (not checked: drop)"),
        ("actors nodes", {"applier": 5}, Holds.YES, "2 requested, 2 confirmed"),
        ("stalls", {}, Holds.NOT_CHECKED, "1 requested, 0 confirmed"),
    ],
)
def test_requested_faults_are_separated_from_confirmed_ones(kinds, deaths, holds, text):
    row = result_of(*kinds.split(), deaths=deaths).rows[-1]
    assert row.holds is holds and text in row.text
