"""A client never carries state into a replacement cluster, and rejects endpoints of two different clusters."""

from math import inf
from types import SimpleNamespace

import pytest

from tests.unit.client.scripted_cluster import CLUSTER, NOT_LEADER, A, B, C, Script, ok
from tests.unit.client.two_clusters import NEXT, Clusters
from zraft.client import requests, txn, writes
from zraft.client.core.cluster.carry_over import REJECTION_SECONDS
from zraft.client.core.cluster.cluster_check import ASK_ONE_EVERY_SECONDS, DISPUTE_SECONDS
from zraft.client.core.routing.link import SEND_RETRY_SECONDS
from zraft.errors import Compacted, OutcomeUnknown, Unavailable
from zraft.protocol.codec import Op
from zraft.protocol.kinds import RequestKind
from zraft.protocol.limits import MAX_SIGNED
from zraft.protocol.wire.clients import ResponseStatus, cluster_text

D = "tcp://127.0.0.1:7104"


# ---- learning the cluster ------------------------------------------------------------------------------------------


@pytest.fixture
def script():
    return Clusters().with_session()


def test_every_frame_for_the_leader_names_the_cluster():
    script = Script().with_session()
    script.set()
    script.get()
    script.submit(requests.watch(0, b"k", None), inf)
    attempts = script.sent()
    assert {attempt.kind for attempt in attempts} == {RequestKind.WRITE, RequestKind.READ, RequestKind.WATCH}
    assert {attempt.cluster for attempt in attempts} == {CLUSTER}


def test_a_status_request_carries_no_cluster_id():
    script = Script().with_session()
    script.submit(requests.status(), endpoint=B)
    assert script.next_attempt().cluster == 0


def test_a_silent_endpoint_delays_the_cluster_check_only_briefly():
    for silent in ({A}, {B}, {A, C}):
        script = Script()
        script.cluster_at = dict.fromkeys(silent)
        script.get()
        began = script.now
        assert script.next_attempt().cluster == CLUSTER
        assert script.now - began <= SEND_RETRY_SECONDS + 0.001


def test_the_connections_of_the_cluster_check_stay_open_until_the_leader_is_found():
    script = Script()
    script.get()
    script.response(script.next_attempt(), NOT_LEADER, C.encode())
    attempt = script.next_attempt()
    assert (attempt.endpoint, script.spare, script.dropped) == (C, [], [])
    script.response(attempt, body=ok((b"k", b"v", 1, 1, 1), 1))
    assert script.spare == [A, B]


def test_a_client_that_makes_only_stale_reads_keeps_one_connection():
    script = Script()
    script.submit(requests.get_value(b"k")._replace(kind=RequestKind.READ_HERE))
    script.response(script.next_attempt(), body=ok((b"k", b"v", 1, 1, 1), 1))
    assert script.spare == [B, C]


def test_calls_wait_for_a_cluster_to_bootstrap():
    script = Script()
    script.cluster_at = dict.fromkeys((A, B, C), 0)
    outcome = script.get()
    assert script.sent(after=1.0) == []
    script.cluster_at = {}
    script.response(script.next_attempt(), body=ok((b"k", b"v", 1, 1, 1), 1))
    assert outcome.value == b"v"


@pytest.mark.parametrize("last", [0, None])
def test_a_timeout_during_bootstrap_gives_the_reason(last):
    """This also holds while the cluster check is still waiting for a silent member."""
    script = Script()
    script.cluster_at = {A: 0, B: 0, C: last}
    outcome = script.get(timeout=0.9)
    script.sent(after=0.91)
    assert "has no leader" in str(outcome.error)


# ---- another cluster in its place ----------------------------------------------------------------------------------


def test_a_session_is_not_reused_in_another_cluster(script):
    script.replace_cluster()
    outcome = script.set(b"new")
    opening = script.next_accepted()
    assert (opening.cluster, opening.command[3]) == (NEXT, Op.OPEN_SESSION)
    script.response(opening, body=ok(1000))  # session ids start over too
    attempt = script.next_attempt()
    assert (attempt.cluster, attempt.command) == (NEXT, (1000, 1, 0, Op.SET, (b"k", b"new")))
    script.response(attempt, body=ok(1))
    assert outcome.value == 1


def test_a_write_in_doubt_is_not_retried_in_another_cluster(script):
    """The new cluster may have been restored from a backup that includes the write."""
    sent = script.set(b"sent")
    (lost,) = script.sent()
    script.replace_cluster()
    unsent, read = script.set(b"unsent"), script.get()
    script.down = {A, B, C}
    script.sent(after=0.5)
    script.down = set()
    kinds = []
    while sent.error is None:
        for attempt in script.sent(after=0.01):
            if not script.is_refused(attempt):
                kinds.append(attempt.kind)
                script.response(attempt, body=ok(1000) if attempt.kind == RequestKind.WRITE else ok(None, 0))
    assert isinstance(sent.error, OutcomeUnknown) and cluster_text(NEXT) in str(sent.error)
    if unsent.times == 0:
        attempt = script.next_accepted()
        assert attempt.command == (1000, 1, 0, Op.SET, (b"k", b"unsent"))
        script.response(attempt, body=ok(1))
    assert (unsent.value, read.times, read.error) == (1, 1, None)
    script.response(lost, body=ok(9))
    assert sent.times == 1


@pytest.mark.parametrize("refusal", [NOT_LEADER, ResponseStatus.BUSY])
def test_a_rejected_write_is_retried_in_another_cluster(script, refusal):
    outcome = script.set(b"v")
    script.response(script.next_attempt(), refusal)
    script.replace_cluster()
    script.response(script.next_accepted(), body=ok(1000))
    attempt = script.next_attempt()
    assert attempt.command == (1000, 1, 0, Op.SET, (b"k", b"v"))
    script.response(attempt, body=ok(1))
    assert outcome.value == 1


def switch_with_a_write_in_flight(script):
    """A rejects a write, which is retried at B. B reports its cluster, but has not responded to the retry yet."""
    script.sent(after=0.1)
    script.replace_cluster()
    script.cluster_at[C] = None  # the client waits a moment for C, and retries meanwhile
    script.status_at[B] = None  # this response cannot overtake that to the retry
    outcome = script.set(b"v")
    assert script.is_refused(script.next_attempt())
    in_flight = script.next_attempt()
    assert (in_flight.endpoint, in_flight.cluster) == (B, CLUSTER)
    assert script.sent(after=0.09) == []
    return outcome, in_flight


def test_writes_in_order__a_later_write_waits_for_that_rejection(script):
    _, in_flight = switch_with_a_write_in_flight(script)
    script.set(b"later")
    script.response(script.next_accepted(), body=ok(1000))
    assert script.sent() == []
    assert script.is_refused(in_flight)
    assert [attempt.command[4][1] for attempt in script.sent(after=0.06)] == [b"v", b"later"]


def test_a_write_is_retried_if_its_rejection_arrives_after_the_switch(script, caplog):
    outcome, in_flight = switch_with_a_write_in_flight(script)
    assert outcome.error is None
    assert f"was replaced by cluster {cluster_text(NEXT)}" in caplog.text
    assert script.is_refused(in_flight)
    (attempt,) = script.open_session(script.sent())
    assert (attempt.cluster, attempt.command) == (NEXT, (1001, 1, 0, Op.SET, (b"k", b"v")))
    script.response(attempt, body=ok(1))
    assert outcome.value == 1


def test_a_write_is_not_retried_if_its_rejection_never_arrives(script):
    outcome, _ = switch_with_a_write_in_flight(script)
    assert script.sent(after=REJECTION_SECONDS) == []
    assert isinstance(outcome.error, OutcomeUnknown)


def test_the_fence_of_a_pending_write_does_not_hold_in_another_cluster():
    fence = SimpleNamespace(held=txn.key("lock/1").create_revision == 5)
    request = next(writes.commit("set", txn.txn(then=[txn.put("k", "v")]), fence))
    script = Clusters()
    for expected in (5, MAX_SIGNED):
        script.submit(request)
        script.response(script.next_accepted(), body=ok(1000))
        attempt = script.next_attempt()
        assert [comparison[-1] for comparison in attempt.command[4][0]] == [expected]
        script.response(attempt, body=ok(1, False, []))
        script.replace_cluster()


def test_a_fence_that_was_lost_before_its_request_is_submitted_does_not_hold(script):
    """The caller's thread builds the request, so the client can switch to a restored cluster in between."""
    losses = []
    fence = SimpleNamespace(held=txn.Held(txn.key("lock/1").create_revision == 5, is_lost=lambda: bool(losses)))
    request = next(writes.commit("set", txn.txn(then=[txn.put("k", "v")]), fence))
    losses.append("the cluster was replaced")
    script.submit(request)
    assert [comparison[-1] for comparison in script.next_attempt().command[4][0]] == [MAX_SIGNED]


def test_other_comparisons_of_a_pending_transaction_are_unchanged_in_another_cluster(script):
    script.replace_cluster()
    script.submit(txn.transaction(txn.txn([txn.key("k").create_revision == 5], [txn.put("k", "v")])))
    script.response(script.next_accepted(), body=ok(1001))
    attempt = script.next_attempt()
    assert (attempt.cluster, [comparison[-1] for comparison in attempt.command[4][0]]) == (NEXT, [5])


def test_a_membership_change_in_doubt_is_not_retried_in_another_cluster(script):
    outcome = script.submit(requests.remove_member("n2"))
    script.sent()
    script.replace_cluster()
    script.notice()
    assert isinstance(outcome.error, OutcomeUnknown)


def test_close_does_not_end_a_session_in_another_cluster(script):
    script.replace_cluster()
    closed = []
    script.core.close(script.now + 0.2, lambda: closed.append(True))
    end = script.now + 0.3
    while script.now < end:
        for attempt in script.sent(after=0.01):
            assert script.is_refused(attempt)
    assert closed == [True]


def test_the_periodic_check_detects_a_replaced_cluster_of_older_nodes():
    """Older nodes ignore the cluster id in a frame."""
    script = Script(A).with_session()
    script.cluster_at[A] = NEXT
    script.sent(after=2 * ASK_ONE_EVERY_SECONDS)
    script.set()
    (opening,) = script.sent()
    assert (opening.cluster, opening.command[3]) == (NEXT, Op.OPEN_SESSION)


# ---- watches -------------------------------------------------------------------------------------------------------


def test_a_watch_fails_when_its_cluster_is_replaced(script):
    script.read_revision(5)
    _, pending = script.begin_watching(5)
    answered, outcome = script.begin_watching(0)
    _, second = script.sent()
    script.response(second, body=ok([(b"k", b"v", 5, 5, 1)], 5))
    answered.take(outcome.value, 0, None)
    script.replace_cluster()
    script.notice()
    assert isinstance(pending.error, Compacted) and cluster_text(NEXT) in str(pending.error)
    late = script.submit(answered.next_request(), inf)
    assert isinstance(late.error, Compacted), "it was idle while the clusters changed"


def test_a_watch_cannot_start_from_a_revision_of_the_previous_cluster():
    for is_noticed_before in (False, True):
        script = Clusters().with_session()
        script.read_revision(5)
        script.replace_cluster()
        if is_noticed_before:
            script.notice()
        _, outcome = script.begin_watching(5)
        script.notice()
        assert isinstance(outcome.error, Compacted)


@pytest.mark.parametrize("origin", [CLUSTER, NEXT])
def test_a_watch_that_moves_to_a_new_core_waits_until_the_cluster_is_known(origin):
    """A forked process starts with a new core."""
    script = Clusters()
    outcome = script.submit(requests.watch(5, b"k", None, requests.Origin(origin)), inf)
    assert outcome.times == 0
    script.notice()
    assert isinstance(outcome.error, Compacted) == (origin != CLUSTER)


def test_a_new_watch_starts_in_the_replacement_cluster():
    for since in (0, 3):
        script = Clusters().with_session()
        script.read_revision(5)
        script.replace_cluster()
        script.notice()
        if since:
            script.read_revision(since)
        _, outcome = script.begin_watching(since)
        attempt = script.next_attempt()
        assert (attempt.kind, attempt.cluster) == (RequestKind.WATCH, NEXT)
        script.response(attempt, body=ok([], 9))
        assert outcome.value.revision == 9


# ---- two at once ---------------------------------------------------------------------------------------------------


def test_endpoints_of_two_clusters_are_an_error_that_names_both():
    script = Script()
    script.cluster_at[C] = NEXT
    write, read, hasty = script.set(), script.get(), script.get(timeout=0.3)
    watch = script.submit(requests.watch(0, b"k", None), inf)
    assert script.sent(after=DISPUTE_SECONDS + 0.2) == []
    for outcome in (write, read, watch, hasty):
        assert isinstance(outcome.error, Unavailable)
        assert f"{A} belongs to cluster {cluster_text(CLUSTER)}" in str(outcome.error)
        assert f"{C} belongs to cluster {cluster_text(NEXT)}" in str(outcome.error)
    again = script.get()
    script.sent(after=0.2)
    assert isinstance(again.error, Unavailable), "later calls fail without the full wait"
    del script.cluster_at[C]
    healed = script.get()
    script.response(script.next_attempt(), body=ok(None, 1))
    assert healed.error is None and healed.times == 1


def test_clusters_that_overlap_for_a_moment_fail_no_call():
    script = Clusters()
    script.replace_cluster(A)
    outcome = script.get()
    script.sent(after=DISPUTE_SECONDS / 2)
    script.replace_cluster()
    script.response(script.next_accepted(), body=ok((b"k", b"v", 1, 1, 1), 1))
    assert outcome.value == b"v"


def test_a_second_cluster_is_detected_while_the_first_still_serves():
    """The configured endpoints are checked even if they are no longer members."""
    script = Clusters()
    script.members = {A: [A, B]}
    script.with_session()
    script.replace_cluster(C)
    script.sent(after=4 * ASK_ONE_EVERY_SECONDS)
    outcome = script.set()
    script.sent(after=DISPUTE_SECONDS + 0.2)
    assert isinstance(outcome.error, Unavailable) and C in str(outcome.error) and A in str(outcome.error)


def test_the_client_does_not_leave_a_working_leader_for_another_cluster():
    script = Clusters(A)
    script.members = {A: [A, D], D: [A, D]}
    script.with_session()
    script.get()
    script.response(script.next_attempt(), NOT_LEADER, D.encode())
    script.response(script.next_attempt(), body=ok(None, 1))
    script.replace_cluster(A)
    script.sent(after=2 * ASK_ONE_EVERY_SECONDS)
    outcome = script.get()
    script.sent(after=DISPUTE_SECONDS + 0.2)
    assert isinstance(outcome.error, Unavailable) and A in str(outcome.error) and D in str(outcome.error)


def test_a_former_member_that_joined_another_cluster_is_skipped():
    script = Clusters()
    script.members = {A: [A, B, C, D]}
    script.with_session()
    script.replace_cluster(D)
    outcome = script.get()
    script.response(script.next_attempt(), NOT_LEADER, D.encode())
    attempt = script.next_accepted()
    assert attempt.endpoint != D and attempt.cluster == CLUSTER
    script.response(attempt, body=ok((b"k", b"v", 1, 1, 1), 1))
    assert outcome.value == b"v"
