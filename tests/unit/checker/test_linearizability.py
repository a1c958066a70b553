"""The checker: small histories with known verdicts, comparison with a search of all orders, limits and explanations."""

import math
from dataclasses import replace
from itertools import count

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.sampling import examples, sampled
from tests.unit.checker.history_maker import execute, make_history
from zraft.checker import search
from zraft.checker.history import RecordedOperation
from zraft.checker.linearizability import Verdict, check, explain
from zraft.checker.moves import UNOBSERVED

pytestmark = pytest.mark.slow


def frozen_clock():
    return 0.0


def verdict(*operations):
    return check(operations, frozen_clock, 1.0).verdict


def first_pass(operations):
    """Return the dead end of the search that looks ahead to the end of the history, or None."""
    return search.KeySearch(operations, frozen_clock, 1.0, horizon=math.inf).run()


def ok(call, ret, op, *args, result=None, key="k"):
    return RecordedOperation(1, op, key, args, result, call, ret, "ok")


def unknown(call, op, *args, ret=None):
    return RecordedOperation(2, op, "k", args, None, call, ret, "unknown")


YES, NO = Verdict.LINEARIZABLE, Verdict.NOT_LINEARIZABLE


@pytest.mark.parametrize(
    ("expected", "operations"),
    [
        (YES, []),
        (YES, [ok(0, 1, "get", result=None)]),
        (NO, [ok(0, 1, "get", result="a")]),
        (YES, [ok(0, 1, "set", "a"), ok(2, 3, "get", result="a")]),
        (NO, [ok(0, 1, "set", "a"), ok(2, 3, "get", result=None)]),
        (YES, [ok(0, 3, "set", "a"), ok(1, 2, "get", result=None)]),
        (YES, [ok(0, 3, "set", "a"), ok(1, 2, "get", result="a")]),
        # At equal times the clock cannot tell which came first.
        (YES, [ok(0, 1, "set", "a"), ok(1, 2, "get", result=None)]),
        # One reader sees a value that a later one misses (a stale read).
        (NO, [ok(0, 9, "set", "a"), ok(1, 2, "get", result="a"), ok(3, 4, "get", result=None)]),
        # Two clients write at once. The readers must agree on which came last.
        (YES, [ok(0, 9, "set", "a"), ok(0, 9, "set", "b"), ok(1, 2, "get", result="a"), ok(3, 4, "get", result="b")]),
        (NO, [ok(0, 2, "set", "a"), ok(0, 2, "set", "b"), ok(3, 4, "get", result="a"), ok(5, 6, "get", result="b")]),
        # A set that outlasts another one may still come after it.
        (YES, [ok(0, 2, "set", "a"), ok(1, 3, "set", "b"), ok(4, 5, "get", result="a")]),
        (YES, [ok(0, 1, "set", "a"), ok(2, 3, "delete", result=True), ok(4, 5, "delete", result=False)]),
        (NO, [ok(0, 1, "delete", result=True)]),
        (NO, [ok(0, 1, "set", "a"), ok(2, 3, "delete", result=False)]),
        (NO, [ok(0, 1, "set", "a"), ok(2, 9, "delete", result=True), ok(2, 9, "delete", result=True)]),
        (YES, [ok(0, 1, "cas", None, "a", result=True), ok(2, 3, "cas", "a", "b", result=True)]),
        (NO, [ok(0, 9, "cas", None, "a", result=True), ok(0, 9, "cas", None, "b", result=True)]),
        (NO, [ok(0, 1, "cas", None, "a", result=False)]),
        (YES, [ok(0, 9, "cas", None, "a", result=False), ok(1, 2, "set", "x")]),
        (YES, [ok(0, 9, "increment", 1, result="3"), ok(0, 9, "increment", 2, result="2")]),
        (NO, [ok(0, 9, "increment", 1, result="1"), ok(0, 9, "increment", 1, result="1")]),
        (NO, [ok(0, 1, "increment", 1, result="1"), ok(2, 3, "get", result="2")]),
        (NO, [ok(0, 1, "set", "x"), ok(2, 3, "increment", 1, result="1")]),
        (YES, [unknown(0, "set", "5"), *[unknown(0, "increment", n) for n in (1, 2)], ok(1, 2, "get", result="8")]),
        (NO, [unknown(0, "increment", 1), ok(1, 2, "increment", 1, result="3")]),
        (YES, [ok(0, 9, "append", "b", result="ab"), ok(0, 9, "append", "a", result="a")]),
        (NO, [ok(0, 1, "append", "b", result="b"), ok(2, 3, "append", "a", result="a")]),
        (YES, [ok(0, 9, "append", "b"), ok(0, 9, "append", "a"), ok(10, 11, "get", result="ba")]),
        (NO, [ok(0, 9, "append", "b"), ok(0, 9, "append", "a"), ok(10, 11, "get", result="b")]),
        (NO, [ok(0, 1, "set", 1), ok(2, 3, "get", result="1")]),
        # An unknown operation takes effect at any time after its call, even after the client gave up, or never.
        (YES, [unknown(0, "set", "a"), ok(1, 2, "get", result=None), ok(3, 4, "get", result="a")]),
        (YES, [unknown(0, "set", "a", ret=1), ok(2, 3, "get", result=None), ok(4, 5, "get", result="a")]),
        (YES, [unknown(0, "set", "a"), ok(1, 2, "get", result=None)]),
        (NO, [unknown(5, "set", "a"), ok(1, 2, "get", result="a")]),
        (NO, [unknown(0, "set", "a"), *(ok(t, t + 1, "cas", "a", "b", result=True) for t in (2, 4))]),
        (YES, [unknown(0, "set", "a"), unknown(1, "set", "a"),
               *(ok(t, t + 1, "cas", "a", "b", result=True) for t in (2, 4))]),
        (YES, [unknown(0, "get"), unknown(0, "delete"), ok(1, 2, "set", "a"), ok(3, 4, "get", result=None)]),
        (YES, [unknown(0, "append", "b"), ok(1, 2, "append", "a", result="a"), ok(3, 4, "get", result="ab")]),
        (YES, [unknown(0, "append", "b"), unknown(0, "append", "a"), ok(1, 2, "get", result="ab")]),
        (YES, [unknown(0, "append", "b"), unknown(0, "set", "a"), ok(1, 2, "get", result="ab")]),
        (YES, [unknown(0, "append", "b"), ok(0, 3, "set", "a"), ok(1, 2, "get", result="ab")]),
        (NO, [ok(0, 1, "set", 1), ok(2, 3, "get", result=1), ok(4, 5, "append", "x", result="1x")]),
        # A value that is read again later may be overwritten only if something can restore it.
        (NO, [ok(0, 1, "set", "a"), ok(2, 3, "set", "b"), ok(4, 5, "get", result="a")]),
        (YES, [ok(0, 1, "set", "a"), ok(2, 3, "set", "b"), ok(3, 5, "get", result="a")]),
        (YES, [ok(0, 1, "set", "a"), ok(2, 3, "set", "b"), unknown(0, "cas", "b", "a"), ok(4, 5, "get", result="a")]),
        (YES, [ok(0, 1, "set", "ab"), ok(2, 3, "set", "a"), ok(4, 5, "append", "b"), ok(6, 7, "get", result="ab")]),
        (YES, [ok(0, 1, "set", "2"), ok(2, 3, "set", "1"), unknown(4, "increment", 1), ok(6, 7, "get", result="2")]),
        (YES, [ok(0, 1, "set", "a"), ok(2, 3, "set", "b"), unknown(4, "cas", "a", "c", ret=5)]),
        (YES, [ok(0, 1, "set", "2"), ok(2, 9, "cas", "2", "1", result=True), unknown(2, "increment", 1),
               ok(2, 5, "cas", "2", "x", result=True)]),
        # Failed operations have no effect.
        (NO, [replace(ok(0, 1, "set", "a"), outcome="fail"), ok(2, 3, "get", result="a")]),
        (YES, [replace(ok(0, 1, "set", "a"), outcome="fail"), ok(2, 3, "get", result=None)]),
    ],
)  # fmt: skip
def test_verdicts_on_small_histories(expected, operations):
    assert verdict(*operations) is expected
    assert verdict(*reversed(operations)) is expected, "the order of the lines must not matter"


def test_keys_are_independent_and_one_that_fails_is_enough():
    good = [ok(0, 1, "set", "a"), ok(2, 3, "get", result="a")]
    bad = ok(0, 1, "get", result="x", key="other")
    assert verdict(*good, ok(4, 5, "get", result=None, key="other")) is YES
    report = check([*good, bad], frozen_clock, 1.0)
    assert (report.verdict, report.keys, report.operations) == (NO, 2, 3)
    assert report.failure.operation is bad


# --- comparison with a search of all orders


def brute_force(operations, value=None):
    """Return whether an order explains these operations, by trying all of them."""
    must = [each for each in operations if each.outcome == "ok"]
    if not must:
        return True
    first_return = min(each.ret for each in must if each.ret is not None)
    for each in operations:
        if each.call > first_return:
            continue
        result, after = execute(each.op, each.args, value)
        fits = each.outcome == "unknown" or each.op == "set" or each.result == result
        if not fits and not (each.op == "append" and each.result is None):
            continue
        rest = [other for other in operations if other is not each]
        if brute_force(rest, after):
            return True
    return False


@st.composite
def small_histories(draw):
    values = st.sampled_from(["a", "b"])
    history = []
    for number in range(draw(st.integers(1, 7))):
        op = draw(st.sampled_from(["get", "set", "delete", "cas", "append"]))
        call = draw(st.integers(0, 8))
        ret = call + draw(st.integers(0, 6))
        args = ()
        result = None
        if op == "get":
            result = draw(st.sampled_from([None, "a", "b", "ab", "ba"]))
        elif op in ("set", "append"):
            args = (draw(values),)
            result = draw(st.sampled_from([None, "a", "ab", "ba"])) if op == "append" else None
        else:
            args = (draw(st.none() | values), draw(values)) if op == "cas" else ()
            result = draw(st.booleans())
        lost = draw(st.integers(0, 3)) == 0
        if lost:
            given_up = draw(st.sampled_from([None, ret]))
            history.append(RecordedOperation(number, op, "k", args, None, call, given_up, "unknown"))
        else:
            history.append(RecordedOperation(number, op, "k", args, result, call, ret, "ok"))
    return history


@pytest.mark.thorough
@given(small_histories())
@settings(max_examples=examples(600))
def test_verdict_matches_brute_force(history):
    report = check(history, frozen_clock, 1.0)
    assert (report.verdict is YES) == brute_force(history)
    check_failure(history, report)


@given(st.integers(0, 10**9), st.integers(2, 5), st.sampled_from([0, 1, 3]), st.data())
@settings(max_examples=examples(300))
def test_verdict_on_a_corrupted_history_matches_brute_force(seed, clients, values, data):
    history = make_history(seed, clients=clients, operations=9, values=values, unknown=0.15)
    assert verdict(*history) is YES
    index = data.draw(st.integers(0, len(history) - 1))
    if data.draw(st.booleans()):
        del history[index]
    else:
        corrupted = {"delete": not history[index].result, "cas": not history[index].result}
        history[index] = replace(history[index], result=corrupted.get(history[index].op, "v0"))
    report = check(history, frozen_clock, 1.0)
    assert (report.verdict is YES) == brute_force(history)
    check_failure(history, report)


@given(st.integers(0, 10**9), st.integers(2, 5), st.data())
@settings(max_examples=examples(300))
def test_looking_ahead_at_unique_values_changes_neither_verdict_nor_counterexample(seed, clients, data):
    kinds = ("get", "get", "set", "set", "delete", "cas")
    history = make_history(seed, clients=clients, operations=9, values=0, unknown=0.15, kinds=kinds)
    assert verdict(*history) is YES
    index = data.draw(st.integers(0, len(history) - 1))
    needed = data.draw(st.sampled_from([None, *(each.args[-1] for each in history if each.args)]))
    call, ret = history[index].call, history[index].ret or 99
    history[index] = data.draw(
        st.sampled_from([ok(call, ret, "get", result=needed), ok(call, ret, "cas", needed, "new", result=True)])
    )
    history = [replace(each, key="k") for each in history]
    report = check(history, frozen_clock, 1.0)
    assert (report.verdict is YES) == brute_force(history)
    check_failure(history, report)


def check_failure(history, report):
    """Check that the reported counterexample is consistent with the history."""
    if report.failure is None:
        return
    failure = report.failure
    assert not brute_force(list(failure.prefix)), "the prefix fails"
    end = failure.operation.ret
    assert end is not None
    assert set(failure.prefix) == {each for each in history if each.call <= end}
    # The prefix is the shortest: without the operation, and with later results left open, an order explains it.
    opened = [
        each
        if each.outcome != "ok" or (each.ret is not None and each.ret < end)
        else replace(each, outcome="unknown", result=None, ret=None)
        for each in failure.prefix
        if each is not failure.operation
    ]
    assert brute_force(opened), "the prefix is linearizable without the operation"
    assert len(set(failure.order)) == len(failure.order)
    for each in failure.prefix:
        if each.outcome == "unknown":
            assert each in failure.window
        elif each.outcome == "ok" and each.ret is not None and each.ret < end and each in failure.window:
            assert each in failure.order, "the order must include every completed operation"
    assert set(failure.order) <= set(failure.window) <= set(failure.prefix)
    assert any(explains(failure.order, value) for value in failure.values if value != UNOBSERVED) or (
        UNOBSERVED in failure.values
    )
    assert explain(report)[0].startswith("not linearizable")


def explains(order, value):
    for index, each in enumerate(order):
        result, after = execute(each.op, each.args, value)
        not_known = each.op == "set" or (each.op == "append" and each.result is None)
        if each.outcome == "ok" and not not_known and each.result != result:
            return False
        if any(later.ret is not None and later.ret < each.call for later in order[index:] if later.outcome == "ok"):
            return False
        value = after
    return True


@pytest.mark.parametrize(
    ("width", "batch_steps"), sampled([(1, 512), (3, 512), (1000, 512), (1, 1), (32, 1), (1000, 7)], every=3)
)
def test_batch_sizes_do_not_affect_the_verdict(width, batch_steps, monkeypatch):
    monkeypatch.setattr(search, "_WIDTH", width)
    monkeypatch.setattr(search, "_BATCH_STEPS", batch_steps)
    for seed in range(15):
        history = make_history(seed, clients=4, operations=60, values=3, unknown=0.05)
        assert verdict(*history) is YES
        gets = [each for each in history if each.op == "get" and each.outcome == "ok"]
        corrupted = [replace(each, result="never written") if each is gets[-1] else each for each in history]
        report = check(corrupted, frozen_clock, 1.0)
        assert report.failure.operation.result == "never written"


@pytest.mark.thorough
@pytest.mark.parametrize(
    "shape",
    [
        pytest.param({"clients": 16, "operations": 2000, "keys": 1, "kinds": ("get", "set")}, id="one hot key"),
        pytest.param(
            {"clients": 16, "operations": 3000, "keys": 8, "kinds": ("get", "set", "delete", "cas")}, id="all"
        ),
        pytest.param({"clients": 10, "operations": 1500, "keys": 1, "kinds": ("get", "append")}, id="appends"),
        pytest.param({"clients": 10, "operations": 1500, "keys": 1, "kinds": ("get", "increment")}, id="increments"),
    ],
)
def test_long_histories_with_unique_values_are_checked_in_time(shape):
    history = make_history(1, values=0, unknown=0.02, **shape)
    ticks = count()
    report = check(history, lambda: float(next(ticks)), 400)  # a tick stands for 256 steps of the search
    assert report.verdict is YES, report.reason


def steps_to_linearize(history):
    """Return the number of steps that the search needs, rounded up to a multiple of 256."""
    ticks = count()
    report = check(history, lambda: float(next(ticks)), 12)
    assert report.verdict is YES, report.reason
    return 256 * (next(ticks) - 2)  # `check` itself reads the clock twice


@pytest.mark.parametrize("seed", range(3))
def test_fifty_clients_on_one_key_need_fewer_steps_than_operations(seed):
    kinds = ("get", "get", "get", "set", "set", "cas", "delete")
    history = make_history(seed, clients=50, operations=1000, values=0, unknown=0.02, kinds=kinds)
    assert steps_to_linearize(history) < len(history)


def test_the_lookahead_waits_for_the_latest_read_in_any_order_of_lines():
    overwrite = ok(4, 5, "set", "b")
    history = [ok(0, 1, "set", "a"), ok(2, 3, "get", result="a"), overwrite, ok(6, 7, "get", result="a")]
    assert first_pass(history).operation is overwrite
    assert first_pass(history[::-1]).operation is overwrite


def test_a_value_that_a_pending_swap_expects_is_not_overwritten_first():
    """The swaps return last. Without the rule, each skipped one is noticed only after all combinations were tried."""
    history = []
    for number in range(20):
        start = 10 * number
        history += [
            ok(start, start + 1, "set", f"v{number}"),
            ok(start + 2, 1000 + number, "cas", f"v{number}", f"w{number}", result=True),
        ]
    assert steps_to_linearize(history) <= 256


@pytest.mark.thorough
def test_many_concurrent_writers_are_checked_in_time():
    """There are too many orders to enumerate, so the search must stop at the first valid one."""
    writers = [ok(0, 100 + number, "cas", None, f"v{number}", result=True) for number in range(14)]
    others = [ok(0, 200 + number, "delete", result=True) for number in range(14)]
    readers = [ok(0, 300 + number, "get", result=f"v{number}") for number in range(14)]
    ticks = count()
    report = check([*writers, *others, *readers], lambda: float(next(ticks)), 100)
    assert report.verdict is YES, report.reason


# --- limits


def hard_history():
    """Return three rounds of fourteen concurrent swaps, forty indeterminate sets, and a read that no order explains."""
    history = [
        ok(
            number + 100 * round_number,
            90 + number + 100 * round_number,
            "cas",
            f"v{number % 3}",
            f"v{(number + round_number) % 4}",
            result=True,
        )
        for round_number in range(3)
        for number in range(14)
    ]
    return [*history, *(unknown(0, "set", f"v{number % 4}") for number in range(40)), ok(400, 401, "get", result="x")]


def test_at_the_time_limit_there_is_no_verdict():
    ticks = count()
    report = check(hard_history(), lambda: float(next(ticks)), 3)
    assert report.verdict is Verdict.NONE
    assert report.reason == "key 'k': the time limit was reached"
    assert explain(report)[0].startswith("no verdict")
    assert next(ticks) < 10, "and the search ends soon after"


def test_at_the_memory_limit_there_is_no_verdict(monkeypatch):
    monkeypatch.setattr(search, "MAX_CONFIGURATIONS", 300)
    report = check(hard_history(), frozen_clock, 1.0)
    assert (report.verdict, report.reason) == (Verdict.NONE, "key 'k': more than 300 configurations")


def test_a_violation_is_reported_even_if_the_limit_is_reached_before_its_operation_is_found():
    overwritten = [ok(-4, -3, "set", "old"), ok(-2, -1, "set", "new")]
    ticks = count()
    report = check([*overwritten, *hard_history(), ok(500, 501, "get", result="old")], lambda: float(next(ticks)), 5)
    assert (report.verdict, report.failure) == (NO, None)
    assert explain(report)[1] == "key 'k' has a violation, but its operation was not found: the time limit was reached"


def test_a_key_without_a_verdict_does_not_hide_one_that_fails():
    ticks = count()
    bad = [ok(number, number, "get", result=None, key="z") for number in range(100)]
    bad.append(ok(200, 201, "get", result="x", key="z"))
    assert len(bad) > len(hard_history()), "it is searched after the other one"
    report = check([*hard_history(), *bad], lambda: float(next(ticks)), 12)
    assert (report.verdict, report.failure.operation.key) == (NO, "z")


# --- explanations


def test_explanation_starts_at_the_last_quiescent_point():
    history = [
        replace(each, line=line)
        for line, each in enumerate(
            [
                ok(0, 1, "set", "old"),
                ok(2, 3, "get", result="old"),
                ok(4, 6, "set", "a"),
                ok(5, 7, "set", "b"),
                ok(8, 9, "get", result="a"),
                ok(10, 11, "get", result="b"),
                ok(12, 13, "get", result="b"),
            ],
            start=1,
        )
    ]
    report = check(history, frozen_clock, 1.0)
    assert report.failure.operation.line == 6
    assert [each.line for each in report.failure.prefix] == [1, 2, 3, 4, 5, 6]
    assert explain(report) == [
        "not linearizable: 7 operations on 1 keys",
        "key 'k': no order of its operations explains this one:",
        '  line 6: client 1 get -> "b"  [10 .. 11]',
        "the history is linearizable until it returns; the shortest failing prefix has 6 of the key's operations",
        "at 9 no operation of known outcome was in progress, and the value was 'a'",
        "called since then, or of unknown outcome:",
        '  line 6: client 1 get -> "b"  [10 .. 11]',
        "a valid order of the operations that returned earlier:",
        "  none",
    ]


def test_a_stale_read_is_blamed_instead_of_the_write_that_replaced_its_value():
    writes = [ok(2 * number, 2 * number + 1, "set", f"v{number}") for number in range(10)]
    stale = ok(20, 21, "get", result="v0")
    failure = check([*writes, stale], frozen_clock, 1.0).failure
    assert (failure.operation, failure.since, failure.window) == (stale, 19, (stale,))


def test_of_two_swaps_that_return_at_the_same_time_the_second_is_blamed():
    first, second = (ok(call, 5, "cas", "a", f"v{call}", result=True) for call in (2, 3))
    failure = check([ok(0, 1, "set", "a"), first, second], frozen_clock, 1.0).failure
    assert (failure.operation, failure.order) == (second, (first,))


def test_timed_out_write_may_be_ordered_after_the_quiescent_point():
    lost = unknown(0, "set", "a", ret=1)
    seen = ok(4.5, 5, "get", result="a")
    history = [lost, ok(2, 3, "get", result=None), ok(4, 6, "set", "b"), seen, ok(5.2, 5.5, "get", result="x")]
    failure = check(history, frozen_clock, 1.0).failure
    assert (failure.since, failure.values, failure.order) == (3, (None,), (lost, seen))


def test_long_lists_are_truncated_only_in_the_explanation():
    history = [ok(0, 99, "set", f"v{number}") for number in range(30)]
    report = check([*history, ok(1, 50, "get", result="x")], frozen_clock, 1.0)
    assert len(report.failure.window) == 31
    lines = explain(report)
    assert "  (11 earlier ones are not shown)" in lines
    assert "at the start the value was absent" in lines
    assert len(lines) < 40


def test_a_linearizable_history_is_explained_in_one_line():
    assert explain(check([ok(0, 1, "set", "a")], frozen_clock, 1.0)) == ["linearizable: 1 operations on 1 keys"]


def test_check_uses_the_given_clock():
    asked = []

    def clock():
        asked.append(clock)
        return 5.0

    check([ok(0, 1, "set", "a")], clock, 1.0)
    assert asked
