"""zraft-cli top: rates and latencies between two pictures, and what is wrong."""

from zraft.bus.latencies import Latencies
from zraft.cli.client_commands.top import picture, quantile

HERE, THERE = "tcp://127.0.0.1:7101", "tcp://127.0.0.1:7102"


def node(name, endpoint, writes, took_ms, **fields):
    times = Latencies()
    times.add(took_ms, writes)
    return {
        "node": name,
        "endpoint": endpoint,
        "role": "leader",
        "leader": "n1",
        "term": 3,
        "commit_index": 50,
        "last_applied": 50,
        "keys": 1234,
        "revision": 40,
        "client_pending": 2,
        "requests": {"write": {"ok": times.report()}},
        "log_write_times": times.report(),
        "actors": {"applier": {"incarnation": 3}, "consensus": {"incarnation": 1}},
        "members": [{"id": "n1", "client": HERE, "role": "voter"}, {"id": "n2", "client": THERE, "role": "voter"}],
        **fields,
    }


def test_a_picture_shows_what_happened_since_the_last_one():
    before, now = node("n1", HERE, 100, 4), node("n1", HERE, 300, 4)
    title, _, columns, row, *_ = picture([now], {HERE: before}, 2.0)
    assert title == "zraft: n1 leads, term 3, 1,234 keys, revision 40"
    assert columns.split()[:3] == ["NODE", "ROLE", "WRITES/s"]
    assert row.split() == ["n1", "leader", "100", "0", "5", "5", "2", "0", "2"]
    assert max(map(len, (title, columns, row))) <= 80


def test_a_node_that_began_anew_counts_from_zero():
    *_, row, _ = picture([node("n1", HERE, 10, 4)], {HERE: node("n1", HERE, 300, 4)}, 1.0)
    assert row.split()[2] == "10"


def test_what_is_wrong_is_listed_by_name():
    silent = {"endpoint": THERE, "error": "no answer", "node": None}
    lines = picture([node("n1", HERE, 0, 0, disk_full=True, loading=True), silent], {}, 1.0)
    assert lines[-2:] == ["! n1 has a full disk and loads its data", "! n2 does not answer"]
    assert picture([silent], {}, 1.0)[-1] == f"! {THERE} does not answer"


def test_quantiles_are_bounds():
    times = Latencies()
    assert quantile(times.counts, 0.99) == "-"
    times.add(0, 98)
    times.add(30, 2)
    assert (quantile(times.counts, 0.5), quantile(times.counts, 0.99)) == ("<1", "50")
    times.add(99_999, 1000)
    assert quantile(times.counts, 0.99) == ">10000"


def test_a_stalled_applier_is_not_shown_as_an_empty_store():
    stalled = node("n2", THERE, 0, 0, role="follower")
    for field in ("last_applied", "keys", "revision"):
        del stalled[field]
    title, _, _, row, *_ = picture([stalled, node("n1", HERE, 0, 0)], {}, 1.0)
    assert title.endswith("1,234 keys, revision 40")
    assert row.split()[-2] == "-"
    assert picture([stalled], {}, 1.0)[0] == "zraft: n1 leads, term 3"
