"""How `zraft-chaos trace` merges the lines of several nodes."""

import asyncio

import pytest

from zraft.chaos.trace import HOLD_SECONDS, POLL_SECONDS, Merger, Tracer


def response(complete_us, *times_us, lost=0, now_us=0):
    lines = [[at_us, f"at {at_us}"] for at_us in times_us]
    return {"now_us": now_us, "complete_us": complete_us, "lost": lost, "lines": lines}


def taken(merger, now):
    return [line.split(maxsplit=1)[1] for line in merger.take(now)]


def test_a_line_waits_until_all_nodes_have_reported_up_to_its_time():
    merger = Merger(["n1", "n10"])
    merger.add("n1", response(40, 30, 10), 0)
    assert taken(merger, 0) == []
    merger.add("n10", response(20, 20, 5), 0)
    assert taken(merger, 0) == ["n10 at 5", "n1  at 10", "n10 at 20"]


def test_a_silent_node_delays_the_others_only_for_a_while():
    merger = Merger(["n1", "n2"])
    merger.add("n1", response(10, 10), 0)
    merger.add("n1", response(20, 5, 20), 1)
    assert taken(merger, HOLD_SECONDS - 0.1) == []
    assert taken(merger, HOLD_SECONDS) == ["n1 at 5", "n1 at 10"]


def test_lines_from_before_the_first_poll_are_not_shown():
    merger = Merger(["n1"])
    merger.add("n1", response(0, now_us=20), 0)
    merger.add("n1", response(40, 10, 30, now_us=50), 0)
    assert taken(merger, 0) == ["n1 at 30"]


def test_no_line_is_lost_if_the_clock_is_set_back():
    merger = Merger(["n1"])
    merger.add("n1", response(0, now_us=900), 0)
    merger.add("n1", response(40, 910, 30, now_us=50), 0)
    merger.add("n1", response(60, 55, now_us=70), 0)
    assert taken(merger, HOLD_SECONDS) == ["n1 at 30", "n1 at 55", "n1 at 910"]


@pytest.mark.slow
def test_the_lines_of_the_last_moment_are_shown_at_the_end():
    class LateTracer(Tracer):
        async def _follow(self, node, endpoint, with_routine):
            await asyncio.sleep(2 * POLL_SECONDS)
            self._merger.add(node, response(0, 10), now=1e18)

    shown = []
    asyncio.run(LateTracer({"n1": ""}, shown.append, shown.append).run(False, None, is_over=lambda: True))
    assert len(shown) == 1 and shown[0].endswith("n1 at 10")


def test_lost_lines_are_counted_where_they_are_missing():
    merger = Merger(["n1"])
    merger.add("n1", response(30, 20, lost=7), 0)
    merger.add("n1", response(40, lost=8), 0)
    first, kept, second = taken(merger, 0)
    assert "omitted 7" in first and kept == "n1 at 20" and "omitted 8" in second
