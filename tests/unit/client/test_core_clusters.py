"""A client outlives its cluster: what it kept of that is not taken for another one's, and two at once are an error."""

from math import inf
from types import SimpleNamespace

import pytest

from tests.unit.client.scripted_cluster import CLUSTER, NOT_LEADER, A, B, C, Script, ok
from zraft.client import requests, txn, writes
from zraft.client.protocol.carry_over import REJECTION_SECONDS
from zraft.client.protocol.cluster_check import ASK_ONE_EVERY_SECONDS, DISPUTE_SECONDS
from zraft.client.protocol.link import REFUSED_GRACE_SECONDS
from zraft.client.watch import WatchPosition
from zraft.errors import Compacted, OutcomeUnknown, Unavailable
from zraft.statemachine.codec import Op
from zraft.statemachine.limits import MAX_SIGNED
from zraft.wire import ReplyStatus, RequestKind, cluster_text

D = "tcp://127.0.0.1:7104"
NEXT = 8
"""The cluster that takes the place of `CLUSTER`."""


class Clusters(Script):
    """Nodes that refuse what is for another cluster."""

    def found_anew(self, *endpoints):
        """Another cluster is at these endpoints from now on."""
        for endpoint in endpoints or (A, B, C):
            self.cluster_at[endpoint] = NEXT
            self.life[endpoint] = self.life.setdefault(endpoint, 9) + 10

    def is_refused(self, copy):
        there = self.cluster_at.get(copy.endpoint, CLUSTER)
        if copy.cluster == there:
            return False
        self.reply(copy, ReplyStatus.OTHER_CLUSTER, cluster_text(there or 0).encode())
        return True

    def next_taken(self, within=0.5):
        """The next copy that is for the cluster of the node that it was sent to."""
        while self.is_refused(copy := self.next_copy(within)):
            pass
        return copy

    def notice(self):
        """Go on until a read was answered, whichever cluster that is in."""
        read = self.get()
        while read.times == 0:
            for copy in self.sent(after=0.01):
                if not self.is_refused(copy) and copy.kind == RequestKind.READ:
                    self.reply(copy, body=ok(None, 9))

    def begin_watching(self, since):
        position = WatchPosition(b"k", False, since)
        return position, self.submit(position.question(), inf)

    def read_revision(self, revision):
        outcome = self.submit(requests.get_at_revision(b""))
        self.reply(self.next_taken(), body=ok(None, revision))
        assert outcome.value == (None, revision)


# ---- learning the cluster ------------------------------------------------------------------------------------------


@pytest.fixture
def script():
    return Clusters().with_session()


def test_every_frame_for_the_leader_names_the_cluster():
    script = Script().with_session()
    script.set()
    script.get()
    script.submit(requests.watch(0, b"k", None), inf)
    copies = script.sent()
    assert {copy.kind for copy in copies} == {RequestKind.WRITE, RequestKind.READ, RequestKind.WATCH}
    assert {copy.cluster for copy in copies} == {CLUSTER}


def test_status_is_asked_of_a_node_whatever_its_cluster():
    script = Script().with_session()
    script.submit(requests.status(), endpoint=B)
    assert script.next_copy().cluster == 0


def test_who_does_not_answer_is_waited_for_no_longer_than_it_takes_to_find_that_nobody_is_there():
    for silent in ({A}, {B}, {A, C}):
        script = Script()
        script.cluster_at = dict.fromkeys(silent)
        script.get()
        began = script.now
        assert script.next_copy().cluster == CLUSTER
        assert script.now - began <= REFUSED_GRACE_SECONDS + 0.001


def test_a_cluster_that_is_being_founded_is_waited_for():
    script = Script()
    script.cluster_at = dict.fromkeys((A, B, C), 0)
    outcome = script.get()
    assert script.sent(after=1.0) == []
    script.cluster_at = {}
    script.reply(script.next_copy(), body=ok((b"k", b"v", 1, 1, 1), 1))
    assert outcome.value == b"v"


@pytest.mark.parametrize("last", [0, None])
def test_a_call_that_ends_before_a_cluster_is_founded_says_why(last):
    """One member may be silent, so that its answer is still waited for."""
    script = Script()
    script.cluster_at = {A: 0, B: 0, C: last}
    outcome = script.get(timeout=0.9)
    script.sent(after=0.91)
    assert "knows no leader" in str(outcome.error)


# ---- another cluster in its place ----------------------------------------------------------------------------------


def test_a_session_is_not_taken_into_another_cluster(script):
    script.found_anew()
    outcome = script.set(b"new")
    opening = script.next_taken()
    assert (opening.cluster, opening.command[3]) == (NEXT, Op.OPEN_SESSION)
    script.reply(opening, body=ok(1000))  # ids begin anew, too
    copy = script.next_copy()
    assert (copy.cluster, copy.command) == (NEXT, (1000, 1, 0, Op.SET, (b"k", b"new")))
    script.reply(copy, body=ok(1))
    assert outcome.value == 1


def test_a_write_that_may_have_been_applied_is_not_made_again_in_another_cluster(script):
    """The other one may have begun with a state that has it."""
    sent = script.set(b"sent")
    (lost,) = script.sent()
    script.found_anew()
    unsent, read = script.set(b"unsent"), script.get()
    script.down = {A, B, C}
    script.sent(after=0.5)
    script.down = set()
    kinds = []
    while sent.error is None:
        for copy in script.sent(after=0.01):
            if not script.is_refused(copy):
                kinds.append(copy.kind)
                script.reply(copy, body=ok(1000) if copy.kind == RequestKind.WRITE else ok(None, 0))
    assert isinstance(sent.error, OutcomeUnknown) and cluster_text(NEXT) in str(sent.error)
    if unsent.times == 0:
        copy = script.next_taken()
        assert copy.command == (1000, 1, 0, Op.SET, (b"k", b"unsent"))
        script.reply(copy, body=ok(1))
    assert (unsent.value, read.times, read.error) == (1, 1, None)
    script.reply(lost, body=ok(9))
    assert sent.times == 1


@pytest.mark.parametrize("refusal", [NOT_LEADER, ReplyStatus.BUSY])
def test_a_write_that_surely_was_not_applied_is_made_in_the_other_one(script, refusal):
    outcome = script.set(b"v")
    script.reply(script.next_copy(), refusal)
    script.found_anew()
    script.reply(script.next_taken(), body=ok(1000))
    copy = script.next_copy()
    assert copy.command == (1000, 1, 0, Op.SET, (b"k", b"v"))
    script.reply(copy, body=ok(1))
    assert outcome.value == 1


def switch_with_a_write_in_flight(script):
    """A rejects a write, which is retried at B. B tells its cluster, but has not responded to the retry yet."""
    script.sent(after=0.1)
    script.found_anew()
    script.cluster_at[C] = None  # the client waits a moment for C, and retries meanwhile
    outcome = script.set(b"v")
    assert script.is_refused(script.next_copy())
    in_flight = script.next_copy()
    assert (in_flight.endpoint, in_flight.cluster) == (B, CLUSTER)
    assert script.sent(after=0.09) == []
    return outcome, in_flight


def test_a_write_is_retried_if_its_rejection_arrives_after_the_switch(script, caplog):
    outcome, in_flight = switch_with_a_write_in_flight(script)
    assert outcome.error is None
    assert f"was replaced by cluster {cluster_text(NEXT)}" in caplog.text
    assert script.is_refused(in_flight)
    (copy,) = script.open_session(script.sent())
    assert (copy.cluster, copy.command) == (NEXT, (1001, 1, 0, Op.SET, (b"k", b"v")))
    script.reply(copy, body=ok(1))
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
        script.reply(script.next_taken(), body=ok(1000))
        copy = script.next_copy()
        assert [comparison[-1] for comparison in copy.command[4][0]] == [expected]
        script.reply(copy, body=ok(1, False, []))
        script.found_anew()


def test_other_comparisons_of_a_pending_transaction_are_unchanged_in_another_cluster(script):
    script.found_anew()
    script.submit(txn.transaction(txn.txn([txn.key("k").create_revision == 5], [txn.put("k", "v")])))
    script.reply(script.next_taken(), body=ok(1001))
    copy = script.next_copy()
    assert (copy.cluster, [comparison[-1] for comparison in copy.command[4][0]]) == (NEXT, [5])


def test_a_change_of_members_is_not_made_in_another_cluster_if_it_may_have_been_made(script):
    outcome = script.submit(requests.remove_member("n2"))
    script.sent()
    script.found_anew()
    script.notice()
    assert isinstance(outcome.error, OutcomeUnknown)


def test_closing_does_not_end_somebody_elses_session(script):
    script.found_anew()
    closed = []
    script.core.close(script.now + 0.2, lambda: closed.append(True))
    end = script.now + 0.3
    while script.now < end:
        for copy in script.sent(after=0.01):
            assert script.is_refused(copy)
    assert closed == [True]


def test_a_node_of_an_older_version_is_found_to_belong_to_another_cluster_when_it_is_asked():
    """It passes over what a frame says of its cluster."""
    script = Script(A).with_session()
    script.cluster_at[A] = NEXT
    script.sent(after=2 * ASK_ONE_EVERY_SECONDS)
    script.set()
    (opening,) = script.sent()
    assert (opening.cluster, opening.command[3]) == (NEXT, Op.OPEN_SESSION)


# ---- watches -------------------------------------------------------------------------------------------------------


def test_a_watch_does_not_go_on_in_another_cluster_unaware(script):
    script.read_revision(5)
    _, pending = script.begin_watching(5)
    answered, outcome = script.begin_watching(0)
    _, second = script.sent()
    script.reply(second, body=ok([(b"k", b"v", 5, 5, 1)], 5))
    answered.take(outcome.value)
    script.found_anew()
    script.notice()
    assert isinstance(pending.error, Compacted) and cluster_text(NEXT) in str(pending.error)
    late = script.submit(answered.question(), inf)
    assert isinstance(late.error, Compacted), "it was idle while the clusters changed"


def test_a_revision_of_an_earlier_cluster_is_not_taken_for_one_of_this():
    for is_noticed_before in (False, True):
        script = Clusters().with_session()
        script.read_revision(5)
        script.found_anew()
        if is_noticed_before:
            script.notice()
        _, outcome = script.begin_watching(5)
        script.notice()
        assert isinstance(outcome.error, Compacted)


def test_after_that_a_watch_begins_in_the_new_one():
    for since in (0, 3):
        script = Clusters().with_session()
        script.read_revision(5)
        script.found_anew()
        script.notice()
        if since:
            script.read_revision(since)
        _, outcome = script.begin_watching(since)
        copy = script.next_copy()
        assert (copy.kind, copy.cluster) == (RequestKind.WATCH, NEXT)
        script.reply(copy, body=ok([], 9))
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
    assert isinstance(again.error, Unavailable), "whoever comes later need not wait as long"
    del script.cluster_at[C]
    healed = script.get()
    script.reply(script.next_copy(), body=ok(None, 1))
    assert healed.error is None and healed.times == 1


def test_clusters_that_overlap_for_a_moment_fail_no_call():
    script = Clusters()
    script.found_anew(A)
    outcome = script.get()
    script.sent(after=DISPUTE_SECONDS / 2)
    script.found_anew()
    script.reply(script.next_taken(), body=ok((b"k", b"v", 1, 1, 1), 1))
    assert outcome.value == b"v"


def test_a_second_cluster_is_noticed_also_where_the_first_one_serves():
    """The members that were learnt do not hide it."""
    script = Clusters()
    script.members = {A: [A, B]}
    script.with_session()
    script.found_anew(C)
    script.sent(after=4 * ASK_ONE_EVERY_SECONDS)
    outcome = script.set()
    script.sent(after=DISPUTE_SECONDS + 0.2)
    assert isinstance(outcome.error, Unavailable) and C in str(outcome.error) and A in str(outcome.error)


def test_the_leader_that_serves_is_not_left_for_a_cluster_at_the_endpoint_that_was_given():
    script = Clusters(A)
    script.members = {A: [A, D], D: [A, D]}
    script.with_session()
    script.get()
    script.reply(script.next_copy(), NOT_LEADER, D.encode())
    script.reply(script.next_copy(), body=ok(None, 1))
    script.found_anew(A)
    script.sent(after=2 * ASK_ONE_EVERY_SECONDS)
    outcome = script.get()
    script.sent(after=DISPUTE_SECONDS + 0.2)
    assert isinstance(outcome.error, Unavailable) and A in str(outcome.error) and D in str(outcome.error)


def test_a_former_member_that_belongs_to_another_cluster_now_is_passed_over():
    script = Clusters()
    script.members = {A: [A, B, C, D]}
    script.with_session()
    script.found_anew(D)
    outcome = script.get()
    script.reply(script.next_copy(), NOT_LEADER, D.encode())
    copy = script.next_taken()
    assert copy.endpoint != D and copy.cluster == CLUSTER
    script.reply(copy, body=ok((b"k", b"v", 1, 1, 1), 1))
    assert outcome.value == b"v"
