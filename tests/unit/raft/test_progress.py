"""`Progress`: probing, pipelining and snapshot transfer to one follower."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from zraft.flow.limits import MAX_PEER_WINDOW, MIN_PEER_WINDOW
from zraft.flow.parts import needs_parts
from zraft.messages import InstallSnapshot
from zraft.protocol.wire.peers import EntriesCache, pack_peer
from zraft.raft.progress import SNAPSHOT_CHUNK_BYTES, Progress, ProgressState

MAX_PEER_MESSAGES = 8


@pytest.fixture(autouse=True)
def few_messages(monkeypatch):
    monkeypatch.setattr("zraft.flow.limits.MAX_PEER_MESSAGES", MAX_PEER_MESSAGES)


def replicating(match=5, last=5):
    progress = Progress(last, now_ms=0)
    progress.matched(match, 0)
    return progress


def test_probing_starts_after_the_leaders_last_entry():
    progress = Progress(7, now_ms=0)
    assert (progress.state, progress.next_index, progress.match_index) == (ProgressState.PROBE, 8, 0)


def test_one_probe_at_a_time():
    progress = Progress(7, now_ms=0)
    assert progress.may_send()
    progress.sent(7, 0, 0)
    assert not progress.may_send() and progress.next_index == 8


def test_an_acknowledged_probe_opens_the_pipeline():
    progress = replicating()
    assert progress.state is ProgressState.REPLICATE and progress.next_index == 6
    for number in range(MAX_PEER_MESSAGES):
        assert progress.may_send()
        progress.sent(6 + number, 10, 0)
    assert not progress.may_send()
    progress.matched(6, 1)
    assert progress.may_send() and progress.next_index == 6 + MAX_PEER_MESSAGES


def test_the_window_is_bounded_in_bytes(monkeypatch):
    monkeypatch.setattr("zraft.flow.limits.INITIAL_PEER_WINDOW", 200)
    monkeypatch.setattr("zraft.flow.limits.MIN_PEER_ENTRY_BYTES", 0)
    progress = replicating()
    progress.sent(6, 99, 0)
    assert progress.may_send()
    progress.sent(7, 99, 0)
    assert not progress.may_send()
    progress.matched(7, 0)
    assert progress.may_send()


def test_nothing_is_sent_while_entries_are_read_from_disk():
    progress = replicating()
    progress.reading = True
    assert not progress.may_send()


@pytest.mark.parametrize(("refused", "retry", "next_index"), [(7, 6, 6), (7, 3, 4), (7, 99, 7)])
def test_a_rejection_lowers_next_index_but_not_to_match_index(refused, retry, next_index):
    progress = Progress(7, now_ms=0)
    progress.match_index = 3
    progress.sent(7, 0, 0)
    assert progress.rejected(refused, retry)
    assert progress.next_index == next_index and progress.may_send()


def test_a_late_refusal_changes_nothing():
    probing = Progress(7, now_ms=0)
    probing.sent(7, 0, 0)
    assert not probing.rejected(5, 1)
    assert probing.next_index == 8 and not probing.may_send()
    ahead = replicating(5)
    assert not ahead.rejected(5, 1)
    assert ahead.state is ProgressState.REPLICATE


def test_a_refusal_in_the_pipeline_goes_back_to_probing():
    progress = replicating(5)
    progress.sent(6, 10, 0)
    progress.sent(7, 10, 0)
    assert progress.rejected(6, 6)
    assert (progress.state, progress.next_index) == (ProgressState.PROBE, 6)
    progress.matched(7, 0)
    assert not progress.start_probe_if_due(9_999, 50), "the window was emptied"
    assert progress.next_index == 8 and progress.state is ProgressState.REPLICATE


def test_a_stale_acknowledgment_does_not_resend_a_probe():
    progress = Progress(7, now_ms=0)
    progress.sent(9, 20, 0)
    progress.matched(7, 0)
    assert (progress.state, progress.next_index) == (ProgressState.REPLICATE, 10)


def test_a_follower_is_probed_after_three_heartbeats_without_progress():
    progress = replicating()
    assert not progress.start_probe_if_due(1_000, 50), "nothing was on its way"
    progress.sent(6, 10, 1_000)
    progress.sent(7, 10, 1_100)
    assert not progress.start_probe_if_due(1_149, 50)
    progress.matched(6, 1_150)
    assert not progress.start_probe_if_due(1_299, 50), "there was progress meanwhile"
    assert progress.start_probe_if_due(1_300, 50)
    assert progress.sent_index == 7, "the probe covers all that was sent"
    assert (progress.state, progress.next_index) == (ProgressState.REPLICATE, 8), "nothing is resent yet"
    assert progress.rejected(7, 7)
    assert (progress.state, progress.next_index) == (ProgressState.PROBE, 7), "the rejection triggers a resend"


def test_an_overdue_probe_covers_the_entries_sent_with_it():
    progress = Progress(7, now_ms=0)
    progress.sent(9, 20, 0)
    assert progress.sent_index == 9 and progress.start_probe_if_due(25, 50)
    assert not progress.rejected(9, 8), "it is no further back than before"
    assert progress.may_send() and progress.next_index == 8, "but is sent again"


def test_probes_back_off_exponentially():
    progress = Progress(7, now_ms=0)
    progress.sent(7, 0, 0)
    asked = [now_ms for now_ms in range(0, 1_500, 25) if progress.start_probe_if_due(now_ms, 50)]
    assert [after - before for before, after in zip([0, *asked], asked, strict=False)] == [25, 50, 100, 200, 400, 400]
    progress.matched(7, 1_500)
    assert progress.probe_count == 0


# --- state SNAPSHOT


def sending(chunks=20, match=3):
    """Start sending the snapshot at index 50, with a window of eight chunks."""
    progress = replicating(match)
    progress.begin_snapshot(50, 2, chunks * SNAPSHOT_CHUNK_BYTES - 1, 0)
    progress.window.size_bytes = MAX_PEER_WINDOW
    return progress


def chunks(progress, now_ms=0):
    """Return the numbers of the chunks that may be sent now."""
    found = []
    while (chunk := progress.next_chunk(now_ms)) is not None:
        found.append(chunk[0] // SNAPSHOT_CHUNK_BYTES)
    return found


def test_no_entries_are_sent_during_a_snapshot_transfer():
    progress = sending()
    assert progress.state is ProgressState.SNAPSHOT and not progress.may_send()
    assert not progress.rejected(3, 1) and progress.state is ProgressState.SNAPSHOT
    progress.matched(10, 0)
    assert (progress.match_index, progress.state) == (10, ProgressState.SNAPSHOT), "a delayed acknowledgment"


def test_chunks_are_limited_by_the_window():
    progress = sending(10)
    assert chunks(progress) == list(range(8)) and chunks(progress) == []
    progress.on_chunk_acked(SNAPSHOT_CHUNK_BYTES, 1)
    assert chunks(progress) == [8]
    progress.on_chunk_acked(SNAPSHOT_CHUNK_BYTES, 1)
    assert chunks(progress) == [], "a duplicate acknowledgment"
    progress.on_chunk_acked(3 * SNAPSHOT_CHUNK_BYTES, 1)
    assert chunks(progress) == [9], "there are no more"
    assert progress.match_index == 3


def test_a_transfer_that_is_resumed_skips_what_the_follower_has():
    progress = sending(20)
    assert chunks(progress) == list(range(8))
    progress.on_chunk_acked(12 * SNAPSHOT_CHUNK_BYTES, 1)
    assert chunks(progress) == list(range(12, 20))


def test_a_transfer_starts_with_a_small_window():
    progress = sending(20)
    progress.window._narrowed_ms = 0  # an earlier congestion must not slow down its growth
    progress.begin_snapshot(70, 2, 20 * SNAPSHOT_CHUNK_BYTES, 0)
    half = MIN_PEER_WINDOW // 2
    assert [progress.next_chunk(0) for _ in range(3)] == [(0, half), (half, half), None]
    progress.on_chunk_acked(2 * half, 1)
    assert [progress.next_chunk(1) for _ in range(3)] == [(2 * half, 2 * half), (4 * half, 2 * half), None]


def test_a_chunk_needs_no_parts():
    chunk = InstallSnapshot(*5 * [1 << 62], bytes(SNAPSHOT_CHUNK_BYTES))
    assert not needs_parts([pack_peer(chunk, EntriesCache())])


def test_a_lost_partial_snapshot_is_resent_only_after_a_probe():
    progress = sending(20)
    chunks(progress)
    progress.on_chunk_acked(0, 1)
    assert chunks(progress) == [], "a lost first chunk waits for the timeout"
    progress.on_chunk_acked(2 * SNAPSHOT_CHUNK_BYTES, 1)
    assert chunks(progress) == [8, 9]
    progress.on_chunk_acked(0, 1)
    progress.on_chunk_acked(0, 1)
    assert chunks(progress) == [], "its disk may be full, so an immediate retry is pointless"
    assert progress.start_probe_if_due(1 + 3 * 50, 50) and progress.start_probe_if_due(1 + 9 * 50, 50)
    assert chunks(progress) == [], "there is no answer yet"
    progress.on_chunk_acked(0, 500)
    assert chunks(progress) == list(range(8))


def test_a_repeatedly_failing_transfer_backs_off():
    """The follower's disk has room for only the first chunks."""
    progress = sending(20)
    sent = now_ms = 0
    while now_ms < 20_000:
        now_ms += 10
        taken = chunks(progress)
        sent += len(taken)
        if taken:
            progress.on_chunk_acked(5 * SNAPSHOT_CHUNK_BYTES, now_ms)
            progress.on_chunk_acked(0, now_ms)
        if progress.start_probe_if_due(now_ms, 50):
            progress.on_chunk_acked(0, now_ms)
    assert 20 <= sent <= 200, sent


def test_only_lost_chunks_are_resent():
    progress = sending(20)
    chunks(progress)
    progress.on_chunk_acked(2 * SNAPSHOT_CHUNK_BYTES, 100)
    assert chunks(progress) == [8, 9]
    assert not progress.start_probe_if_due(249, 50)
    assert progress.start_probe_if_due(250, 50)
    progress.on_chunk_acked(5 * SNAPSHOT_CHUNK_BYTES, 300)
    assert chunks(progress) == [10, 11, 12], "the others were on their way"
    progress.on_chunk_acked(5 * SNAPSHOT_CHUNK_BYTES, 310)
    assert chunks(progress) == [], "the probe was already resolved"
    assert progress.start_probe_if_due(450, 50)
    progress.on_chunk_acked(5 * SNAPSHOT_CHUNK_BYTES, 460)
    assert chunks(progress) == [], "on a long link, this is the response to an earlier probe"
    assert progress.start_probe_if_due(750, 50)
    progress.on_chunk_acked(5 * SNAPSHOT_CHUNK_BYTES, 760)
    assert chunks(progress) == list(range(5, 13)), "the chunks before the probe were lost"


def test_a_fully_sent_snapshot_is_probed_until_it_is_durable():
    progress = sending(3)
    chunks(progress)
    progress.on_chunk_acked(progress.snapshot_size, 0)
    assert chunks(progress) == []
    assert progress.start_probe_if_due(150, 50)
    assert progress.snapshot_next == progress.snapshot_size
    progress.matched(49, 200)
    assert progress.state is ProgressState.SNAPSHOT
    progress.matched(50, 200)
    assert (progress.state, progress.match_index, progress.next_index) == (ProgressState.REPLICATE, 50, 51)
    assert progress.may_send() and chunks(progress) == []


def test_a_newer_snapshot_resets_the_offset_and_the_backoff():
    progress = sending(20)
    chunks(progress)
    assert progress.start_probe_if_due(150, 50) and progress.start_probe_if_due(400, 40)
    progress.begin_snapshot(70, 2, 2 * SNAPSHOT_CHUNK_BYTES, 400)
    progress.window.size_bytes = MAX_PEER_WINDOW
    assert chunks(progress) == [0, 1]
    progress.on_chunk_acked(0, 500)
    assert chunks(progress) == []
    assert not progress.start_probe_if_due(549, 50)
    assert progress.start_probe_if_due(550, 50)


INPUTS = st.one_of(
    st.tuples(st.just("sent"), st.integers(0, 5)),
    st.tuples(st.just("matched"), st.integers(0, 30)),
    st.tuples(st.just("rejected"), st.integers(0, 30), st.integers(0, 40)),
    st.tuples(st.just("probe")),
    st.tuples(st.just("snapshot"), st.integers(1, 40), st.integers(1, 4_000_000)),
    st.tuples(st.just("taken"), st.integers(0, 4_000_000)),
    st.tuples(st.just("overdue")),
)


@pytest.mark.slow
@given(st.lists(INPUTS, min_size=20, max_size=40))
def test_match_never_goes_back_and_stays_below_next(inputs):
    progress = Progress(10, now_ms=0)
    before = 0
    for name, *arguments in inputs:
        if name == "sent" and progress.may_send():
            progress.sent(progress.next_index - 1 + arguments[0], 1, 0)
        elif name == "matched":
            progress.matched(arguments[0], 0)
        elif name == "rejected":
            progress.rejected(*arguments)
        elif name == "probe" and progress.state is not ProgressState.SNAPSHOT:
            progress.probe()
        elif name == "snapshot":
            progress.begin_snapshot(progress.match_index + arguments[0], 1, arguments[1], 0)
        elif name == "taken" and progress.state is ProgressState.SNAPSHOT:
            progress.on_chunk_acked(arguments[0], 0)
        elif name == "overdue":
            progress.start_probe_if_due(99_999, 50)
        if progress.state is ProgressState.SNAPSHOT:
            chunk = progress.next_chunk(0)
            assert 0 <= progress.snapshot_acked <= progress.snapshot_size >= progress.snapshot_next
            assert chunk is None or chunk[0] <= progress.snapshot_acked + MAX_PEER_WINDOW // 2
            assert progress.match_index < progress.snapshot_index
        assert before <= progress.match_index < progress.next_index
        before = progress.match_index


def test_a_snapshot_on_a_fast_link_is_bounded_by_the_window(monkeypatch):
    monkeypatch.setattr("zraft.flow.limits.MAX_PEER_MESSAGES", 1_000)
    assert len(chunks(sending(1_000))) == MAX_PEER_WINDOW // 2 // SNAPSHOT_CHUNK_BYTES + 1
