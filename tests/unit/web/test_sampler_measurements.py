"""Rates, link states and timeline events, from constructed statuses."""

import pytest

from zraft.messages import Entry
from zraft.raft.log import RaftLog
from zraft.web.nodes import SampledNode, describe_faults, link_view, node_view, throughput_view
from zraft.web.timeline import MAX_EVENTS, Timeline


def status(count, incarnation=1, **fields):
    times = {"counts": [0, 0, count], "sum_ms": 4 * count}
    return {
        "node": "n1",
        "pid": 1,
        "requests": {"write": {"ok": times, "not_leader": times}, "status": {"ok": times}, "watch": {"ok": times}},
        "actors": dict.fromkeys(("frontend", "transport"), {"incarnation": incarnation, "messages": count}),
        "peer_frames_from": {"n2": count},
        **fields,
    }


def sampled(before, after, seconds=1):
    node = SampledNode("endpoint", "")
    node.record(before, 0)
    node.record(after, seconds)
    return node


def test_throughput_counts_only_served_reads_and_writes():
    view = throughput_view([sampled(status(10), status(30), 2).interval])
    assert view == {"writes": 10, "reads": 0, "mean_ms": 4, "p50_ms": 5, "p99_ms": 5}


@pytest.mark.parametrize(("count", "incarnation"), [(3, 2), (30, 2), (3, 1)])
def test_a_restarted_actor_counts_from_zero(count, incarnation):
    interval = sampled(status(10), status(count, incarnation)).interval
    assert interval.writes.total == interval.frame_rate("n2") == count


def test_a_node_shows_the_reads_and_watches_that_it_serves():
    times = {"counts": [30], "sum_ms": 0}
    after = status(0, client_watches=7, requests={"read_any": {"ok": times, "not_leader": times}})
    node = sampled(status(0), after, 2)
    view = node_view(node, "n2", 2)
    assert (view["read_rate"], view["watches"]) == (15, 7)
    assert node_view(node, "n2", 100)["read_rate"] is None


def test_no_rate_spans_a_process_restart_or_a_pause():
    assert sampled(status(10), status(30, pid=2)).interval is None
    assert sampled(status(10), status(30), 100).interval is None


def test_message_rates_use_the_clock_of_the_node():
    node = sampled(status(0, actors_sampled_ms=500), status(30, actors_sampled_ms=2000))
    assert node.interval.message_rate("frontend") == 20


def test_missing_fields_are_unknown_rather_than_zero():
    old = {"node": "n1", "actors": {"applier": {"incarnation": 1}}}
    node = sampled(old, old)
    view = node_view(node, "n1", 1)
    assert {view["log"]["terms"], view["chaos"], view["actors"][0]["rate"], view["actors"][0]["backlog"]} == {None}
    assert view["read_rate"] is view["watches"] is None
    assert link_view(SampledNode("other", "n2"), node, "n1", 1)["state"] == "unknown"


@pytest.mark.parametrize(
    ("frames", "leader", "rule", "state"),
    [
        (5, "n2", {}, "up"),
        (0, "n2", {}, "down"),
        (0, "n3", {}, "idle"),
        (2, "n3", {}, "idle"),
        (2, None, {}, "up"),
        (0, "n3", {"in": {"drop": 1}}, "cut"),
        (5, "n2", {"out": {"drop": 1}}, "up"),
        (5, "n2", {"in": {"drop": 0.5}}, "degraded"),
    ],
)
def test_link_states(frames, leader, rule, state):
    sender = sampled(status(0), status(0, node="n2", leader=leader))
    receiver = sampled(status(0), status(frames, faults={"links": {"*": rule}}))
    assert link_view(sender, receiver, leader, 1)["state"] == state


def test_a_link_is_not_down_just_after_it_was_healed():
    receiver = sampled(status(0, faults={"links": {"n2": {"in": {"drop": 1}}}}), status(0))
    assert link_view(sampled(status(0), status(0, node="n2")), receiver, "n2", 1)["state"] == "unknown"


def test_faults_are_described():
    links = {"*": {"out": {"drop": 0.25, "delay_ms": [1, 5]}}, "n2": {}}
    assert describe_faults({"faults": {"links": links, "disk": {"full": True}}}) == [
        "all links except to n2 dropping 25% of frames and delayed by 1 to 5 ms (outbound)",
        "disk full",
    ]


def test_snapshots_do_not_displace_other_events():
    timeline = Timeline()
    timeline.observe_leader("n1", 1)
    for index in range(2 * MAX_EVENTS):
        timeline.observe_node("n1", status(0, snapshot_index=index), False)
        timeline.observe_node("n1", status(0), False)  # consensus did not respond
    assert [event["text"] for event in timeline.events] == ["n1 is the leader in term 1", "n1: snapshot at index 199"]


def test_log_terms_exclude_compacted_entries():
    last = Entry(**dict.fromkeys(Entry._fields, 0) | {"data": b""})
    log = RaftLog([(6, 2), (8, 4)], 9, [last], base=(5, 1))
    assert (log.latest_runs(32), log.latest_runs(1)) == ([(6, 7, 2), (8, 9, 4)], [(8, 9, 4)])
    assert RaftLog([(6, 1)], 9, [last], base=(5, 1)).latest_runs(32) == [(6, 9, 1)]
    assert RaftLog([], 0, []).latest_runs(32) == []
