"""Each check of the verdict can both pass and fail."""

import pytest

from tests.wording import mentions
from zraft.chaos import verdict
from zraft.chaos.repairs import Repair
from zraft.chaos.verdict import CheckResult, FinalState, Holds, damage_repaired
from zraft.checker.history import RecordedOperation
from zraft.checker.linearizability import Report, Verdict
from zraft.reports import statistics


def write(key, outcome, op="set", result=None, ret=1.0):
    args = {"set": ("v",), "cas": ("0", "1"), "delete": ()}[op]
    return RecordedOperation(1, op, key, args, result, ret - 0.5, None if outcome == "unknown" else ret, outcome)


@pytest.mark.parametrize(("version", "holds"), [(1, Holds.NO), (2, Holds.YES), (3, Holds.YES), (4, Holds.NO)])
def test_tally_must_count_acknowledged_writes_and_may_count_unknown_ones(version, holds):
    operations = [write("t", outcome) for outcome in ("ok", "ok", "unknown", "fail")]
    assert verdict.exactly_once(operations, {"t": FinalState("v", version)}, {}, None).holds is holds


@pytest.mark.parametrize(("value", "holds"), [(None, Holds.NO), ("1", Holds.YES), ("2", Holds.YES), ("3", Holds.NO)])
def test_a_counter_counts_the_swaps_that_succeeded(value, holds):
    operations = [write("c", "ok", "cas", True), write("c", "ok", "cas", False), write("c", "unknown", "cas")]
    assert verdict.exactly_once(operations, {}, {"c": FinalState(value, 1)}, None).holds is holds


@pytest.mark.parametrize(("revision", "holds"), [(1, Holds.NO), (2, Holds.YES), (3, Holds.NO)])
def test_the_revision_counts_every_change(revision, holds):
    operations = [write("k", "ok"), write("k", "ok", "delete", True), write("k", "ok", "delete", False)]
    assert verdict.exactly_once(operations, {}, {}, revision).holds is holds


def test_states_at_one_index_are_equal():
    same = {"n1": {5: "a", 9: "b"}, "n2": {7: "x", 9: "b"}}
    assert verdict.equal_states(same, [], 9).holds is Holds.YES
    row = verdict.equal_states({"n1": {5: "a", 9: "b"}, "n2": {5: "z", 9: "b"}}, [], 9)
    assert row.holds is Holds.NO and "after entry 5" in row.detail
    late = verdict.equal_states(same, ["n2"], None)
    assert late.holds is Holds.NO and "n2" in late.detail


def test_run_with_missing_faults_is_inconclusive():
    confirmed = {"actors": 5}
    assert verdict.faults_happened({"actors": 5, "drop": 1}, confirmed, [3, 4]).holds is Holds.YES
    assert verdict.faults_happened({"actors": 5, "drop": 0}, confirmed, [3, 4]).holds is Holds.UNKNOWN
    assert verdict.faults_happened({"actors": 5, "drop": 1}, confirmed, [2, 4]).holds is Holds.UNKNOWN


def test_states_that_were_not_compared_are_not_checked():
    assert verdict.equal_states({"n1": {1: "a", 8: "b"}, "n2": {1: "a", 9: "c"}}, [], None).holds is Holds.NOT_CHECKED
    assert verdict.equal_states({"n1": {9: "a"}}, [], 9).holds is Holds.NOT_CHECKED


def test_one_violation_fails_the_run():
    rows = [CheckResult("", holds, "") for holds in (Holds.YES, Holds.UNKNOWN, Holds.NO)]
    assert [verdict.overall(rows[:count]) for count in (1, 2, 3)] == [Holds.YES, Holds.UNKNOWN, Holds.NO]


def test_recovery_timeouts_and_node_errors_are_reported():
    assert verdict.serves_again(0.2, 30.0).holds is Holds.YES
    assert verdict.serves_again(None, 30.0).holds is Holds.NO
    assert verdict.no_complaints([]).holds is Holds.YES
    assert verdict.no_complaints(["n1 ended by itself", "n2: Traceback"]).detail == "n1 ended by itself (and 1 more)"


def test_statistics_are_grouped_by_second():
    operations = [write("k", "ok", ret=0.6), write("k", "ok", ret=0.9), write("k", "fail", ret=2.1)]
    operations.append(write("k", "unknown", ret=1.6))
    first, second, third = statistics.by_second(operations, 2.5)
    assert (first.ok, second.unknown, third.fail) == (2, 1, 1)
    assert first.p50_ms == first.max_ms == pytest.approx(500) and second.p50_ms is None
    assert statistics.by_outcome(operations) == {"set": {"ok": 2, "unknown": 1, "fail": 1}}


def test_recovery_time_ignores_writes_issued_during_the_faults():
    operations = [write("k", "ok", ret=ret) for ret in (0.5, 1.2, 1.7, 3.0)]  # each was called half a second before
    operations.insert(2, write("k", "unknown"))
    assert statistics.first_write_after(operations, 1.0) == pytest.approx(0.7)
    assert statistics.first_write_after(operations, 2.6) is None


def test_longest_gap_counts_only_acknowledged_writes():
    read = RecordedOperation(1, "get", "k", (), None, 2.0, 2.1, "ok")
    operations = [write("k", "ok", ret=0.5), write("k", "ok", ret=1.0), read, write("k", "fail", ret=3.0)]
    gap = statistics.longest_write_gap([*operations, write("k", "ok", ret=4.0)], 0.0, 5.0)
    assert (gap.start_s, gap.end_s) == (1.0, 4.0)
    assert statistics.longest_write_gap([], 0.0, 5.0).seconds == 5.0


def test_damage_must_be_repaired():
    repaired, remaining = Repair("n1", "deleted meta", 1.0, 3.5), Repair("n2", "flipped a bit", 9.0, None, "a learner")
    row = damage_repaired([repaired], 60.0)
    assert (row.holds, row.detail) == (Holds.YES, "1 of 1; the longest took 2.5 s")
    row = damage_repaired([repaired, remaining], 60.0)
    assert row.holds is Holds.NO and all(fact in row.detail for fact in ("n2", "flipped a bit", "a learner"))


@pytest.mark.parametrize(
    ("counts", "detail", "words"),
    [
        ({"actors": 0}, "never injected: actors", "ended before ... actors ... longer --duration"),
        (
            {"actors": 9},
            "actors 9; each actor of each node was killed at least 2 times",
            "must be killed 3 times ... 1 of 3 fell short ... longer --duration",
        ),
    ],
)
def test_too_few_faults_are_explained_and_scripts_get_the_released_detail(counts, detail, words):
    row = verdict.faults_happened(counts, counts, [2, 3, 4])
    assert (row.holds, row.detail) == (Holds.UNKNOWN, detail)
    assert mentions(row.text, words)


def test_an_unfinished_check_says_what_to_do():
    reason = "key 'a': the time limit was reached"
    row = verdict.linearizable(Report(Verdict.NONE, 5, 1, reason))
    assert row.detail == reason and mentions(row.text, "gave up ... time limit ... fewer --clients")
    row = verdict.without_final_read(CheckResult("exactly once", Holds.YES, ""))
    assert row.holds is Holds.UNKNOWN and mentions(row.text, "no response ... node logs")
