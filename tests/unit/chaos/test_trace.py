"""How `zraft-chaos trace` merges the lines of several nodes."""

import asyncio

import pytest

from zraft.chaos.trace import HOLD_SECONDS, POLL_SECONDS, Merger, Tracer


def response(complete_us, *times_us, lost=0, now_us=0):
    lines = [[at_us, f"at {at_us}"] for at_us in times_us]
    return {"now_us": now_us, "complete_us": complete_us, "lost": lost, "has_gap": False, "lines": lines}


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

    lines = []
    asyncio.run(LateTracer({"n1": ""}, lines.append, lines.append).run(False, None, is_over=lambda: True))
    assert len(lines) == 1 and lines[0].endswith("n1 at 10")


def test_lost_lines_are_counted_where_they_are_missing():
    merger = Merger(["n1"])
    merger.add("n1", response(30, 20, lost=7), 0)
    merger.add("n1", response(40, lost=8), 0)
    first, kept, second = taken(merger, 0)
    assert "omitted 7" in first and kept == "n1 at 20" and "omitted 8" in second


CAMPAIGN = "      consensus ** requesting pre-votes for term 3"
REQUEST = "      consensus -> transport       RequestVote to n2 (pre-vote) term 3, log ends at 5/2"
RESPONSE = "      transport -> consensus       VoteResponse from n2 (pre-vote) term 3, refused"
REFUSAL = "      consensus ** refusing to vote for n2: its log ends at 5/2, which is older than 6/2 here"
STALL = "     supervisor -> frontend        Stalled actors=election_timer"
NOTICE = "      consensus -> transport       StallNotice to n2"
PROBE = "      consensus -> transport       AppendEntries to n2 term 5, after 12/5: nothing; commit 11"
DURABLE = "      transport -> consensus       AppendResponse from n2 term 5, durable up to 11"
REPEATED = [CAMPAIGN, REQUEST, RESPONSE, REFUSAL, STALL, NOTICE, PROBE, DURABLE]


def shown(merger, texts, second=0, node="n1", with_repeats=False, **fields):
    lines = [[second * 1_000_000, text] for text in texts]
    merger.add(node, response(0) | {"lines": lines, **fields}, 0, with_repeats)
    return [line.split(" ", 2)[2] for line in merger.take(HOLD_SECONDS)]


@pytest.mark.parametrize("text", REPEATED)
def test_an_unchanged_line_of_an_outage_is_shown_every_ten_seconds(text):
    merger = Merger(["n1"])
    assert [second for second in range(25) if shown(merger, [text], second)] == [0, 10, 20]


def test_each_node_and_peer_has_its_own_repeats():
    merger = Merger(["n1", "n4"])
    texts = REPEATED + [text.replace("n2", "n3") for text in REPEATED if "n2" in text]
    assert shown(merger, texts * 3) == shown(merger, texts * 3, node="n4") == texts


@pytest.mark.parametrize(
    ("text", "old", "new"),
    [
        (CAMPAIGN, "term 3", "term 4"),
        (REQUEST, "5/2", "6/2"),
        (RESPONSE, "refused", "granted"),
        (REFUSAL, "6/2", "7/2"),
        (STALL, "election_timer", "none"),
        (PROBE, "commit 11", "commit 12"),
        (DURABLE, "11", "12"),
    ],
)
def test_every_change_is_shown_even_if_it_is_a_change_back(text, old, new):
    texts = [text, text.replace(old, new)] * 2
    assert shown(Merger(["n1"]), texts) == texts


def test_other_messages_always_show_and_do_not_end_the_repeats():
    vote = REQUEST.replace("(pre-vote) ", "")
    assert shown(Merger(["n1"]), [CAMPAIGN, vote] * 2) == [CAMPAIGN, vote, vote]


def test_identical_requests_are_repeats_only_while_the_node_campaigns():
    merger = Merger(["n1"])
    requests = [f"       frontend -> consensus       {each}" for each in ("Propose SET", "Propose CAS", "Read GET")]
    rejection = "      consensus -> frontend        Responses NOT_LEADER"
    assert shown(merger, requests * 2) == requests * 2
    assert shown(merger, [CAMPAIGN, *requests, rejection] * 2) == [CAMPAIGN, *requests, rejection]
    assert shown(merger, ["      consensus ** became candidate in term 3", *requests * 2])[1:] == requests * 2


@pytest.mark.parametrize(("content", "count"), [("", 1), ("7/2 SET ", 3), ("term=3 voted_for=n1 ", 3)])
def test_only_empty_appends_are_repeats_despite_their_sequence_numbers(content, count):
    texts = [f"      consensus -> log_writer      Append {content}sequence={number}" for number in range(3)]
    assert shown(Merger(["n1"]), texts) == texts[:count]


def test_a_dropped_append_is_not_a_repeat():
    append = "      consensus -> log_writer      Append"
    texts = [f"{append} sequence=1", f"{append} sequence=2 DROPPED: incarnation 1 of log_writer is dead"]
    assert shown(Merger(["n1"]), texts) == texts


def test_a_rejection_shows_if_its_reason_changes_but_not_if_only_its_count_does():
    reasons = "NOT_LEADER", "BUSY", "NOT_LEADER", "NOT_LEADER*2"
    texts = [CAMPAIGN, *(f"      consensus -> frontend        Responses {each}" for each in reasons)]
    assert shown(Merger(["n1"]), texts) == texts[:-1]


def test_a_second_campaign_for_the_same_term_is_shown():
    texts = [CAMPAIGN, REQUEST, "      consensus ** following n2 in term 2"] * 2
    assert shown(Merger(["n1"]), texts) == texts


@pytest.mark.parametrize("event", [{"has_gap": True}, {"lost": 1}, {"second": 99}, {"with_repeats": True}], ids=str)
def test_a_repeat_is_shown_after_a_gap_or_a_clock_step_and_on_request(event):
    merger = Merger(["n1"])
    shown(merger, [CAMPAIGN], second=100)
    assert CAMPAIGN in shown(merger, [CAMPAIGN], **{"second": 100, **event})
    assert not merger.has_hidden_repeats


def test_a_line_from_before_the_trace_does_not_hide_its_repeat():
    merger = Merger(["n1"])
    assert shown(merger, [CAMPAIGN], second=1, now_us=1_500_000) == []
    assert shown(merger, [CAMPAIGN], second=2, now_us=2_500_000) == [CAMPAIGN]
