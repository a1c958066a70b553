"""A leaderless node of another cluster neither stops a client nor attracts it."""

import pytest

from tests.unit.client.scripted_cluster import CLUSTER, NOT_LEADER, A, B, C, ok
from tests.unit.client.two_clusters import NEXT, Clusters
from zraft.client.core.cluster.cluster_check import ASK_ONE_EVERY_SECONDS, ASK_STRAY_SECONDS, ELECTION_SECONDS
from zraft.client.core.cluster.cluster_round import RESPONSE_SECONDS
from zraft.client.core.request_types import READ_ANYTHING
from zraft.errors import Unavailable
from zraft.protocol.kinds import RequestKind

ALL_CHECKED_SECONDS = 4 * ASK_ONE_EVERY_SECONDS
STALE_READ = READ_ANYTHING._replace(kind=RequestKind.READ_HERE)


class Strays(Clusters):
    def boot_stray(self, endpoint):
        self.replace_cluster(endpoint)
        self.leaderless.add(endpoint)

    def serve(self, seconds):
        """Respond as the nodes would, and return the clusters that executed a request."""
        clusters = set()
        end = self.now + seconds
        while self.now < end:
            for attempt in self.sent(after=0.01):
                if self.cluster_at.get(attempt.endpoint, CLUSTER) is None or self.is_refused(attempt):
                    continue
                if attempt.endpoint in self.leaderless and attempt.kind != RequestKind.READ_HERE:
                    self.response(attempt, NOT_LEADER)
                else:
                    clusters.add(attempt.cluster)
                    self.response(attempt, body=ok(1000))
        return clusters


def test_a_running_client_keeps_its_session_and_examines_only_the_stray():
    script = Strays().with_session()
    script.boot_stray(C)
    script.sent(after=ALL_CHECKED_SECONDS)
    script.set()
    (attempt,) = script.sent()
    assert (attempt.cluster, attempt.command[:2]) == (CLUSTER, (1000, 2))
    assert set(script.examined) == {C}


@pytest.mark.parametrize("is_electing", [False, True])
def test_a_new_client_does_not_read_from_the_stray(is_electing):
    script = Strays()
    script.boot_stray(A)
    script.leaderless |= {B, C} if is_electing else set()
    script.submit(STALE_READ)
    assert script.serve(0.1) == {CLUSTER}


@pytest.mark.parametrize("down", [set(), {A}, {A, B}], ids=["election", "no quorum", "only the stray"])
def test_a_client_stays_with_its_cluster_through_an_outage(down):
    script = Strays().with_session()
    script.boot_stray(C)
    script.leaderless, script.down = {A, B, C}, down
    outcome = script.set(timeout=20)
    assert not script.serve(10) and script.core.cluster_id == CLUSTER
    assert 0 < len(script.examined) <= 10 / ASK_STRAY_SECONDS + 1
    script.leaderless, script.down = {C}, set()
    assert script.serve(2) == {CLUSTER} and outcome.value


@pytest.mark.parametrize(("request_", "seconds"), [(READ_ANYTHING, 0.3), (STALE_READ, ALL_CHECKED_SECONDS)])
def test_a_client_that_reached_only_the_stray_moves_on(request_, seconds):
    script = Strays()
    script.boot_stray(A)
    script.cluster_at |= {B: None, C: None}
    script.submit(STALE_READ)
    assert script.serve(0.1) == {NEXT}
    script.cluster_at = {A: NEXT}
    script.submit(request_)
    script.serve(seconds)
    assert script.core.cluster_id == CLUSTER


def test_a_client_of_the_old_cluster_moves_once_an_election_is_overdue():
    script = Strays().with_session()
    script.replace_cluster(B, C)
    script.leaderless = {A}
    outcome = script.set()
    assert not script.serve(ELECTION_SECONDS)
    assert script.serve(1) == {NEXT} and outcome.value


def test_a_quorum_in_an_election_still_counts_against_a_node_that_leads_alone():
    script = Strays()
    script.replace_cluster(A)
    script.leaderless = {B, C}
    outcome = script.set()
    assert not script.serve(2) and isinstance(outcome.error, Unavailable)


@pytest.mark.parametrize("status", [None, {}, [], {"node": C, "leader": None, "members": [], "cluster_id": "other"}])
def test_a_node_with_an_unusable_status_is_not_taken_for_a_stray(status):
    new, running = Strays(), Strays().with_session()
    for script in (new, running):
        script.boot_stray(C)
        script.status_at[C] = status
        script.sent(after=ALL_CHECKED_SECONDS)
        script.set()
    assert (new.serve(2), running.serve(2)) == (set(), {CLUSTER})


def test_a_stray_that_gains_a_leader_is_an_error_until_it_has_lost_it_for_good():
    script = Strays().with_session()
    script.boot_stray(C)
    script.sent(after=ALL_CHECKED_SECONDS)
    script.leaderless = set()
    script.sent(after=ALL_CHECKED_SECONDS)
    script.leaderless = {C}
    outcome = script.set()
    assert not script.serve(ELECTION_SECONDS + 0.1) and "must belong to the same cluster" in str(outcome.error)
    script.set()
    assert script.serve(0.2) == {CLUSTER}


def test_a_slow_response_does_not_decide_a_dispute():
    script = Strays()
    script.replace_cluster(C)
    script.set()
    assert not script.serve(0.05)
    script.cluster_at |= {A: None, B: None}
    assert not script.serve(RESPONSE_SECONDS) and not script.core.cluster_id


def test_a_client_does_not_leave_a_slow_leader_for_a_faster_cluster():
    script = Strays(A, B).with_session()
    script.cluster_at = {A: None, B: NEXT}
    script.sent(after=ASK_ONE_EVERY_SECONDS + RESPONSE_SECONDS / 2)
    assert script.core.cluster_id == CLUSTER


def test_a_new_client_logs_that_its_endpoints_belong_to_two_clusters(caplog):
    script = Strays()
    script.boot_stray(C)
    script.leaderless = set()
    script.set(timeout=60.0)
    script.serve(ELECTION_SECONDS + 1)
    (warning,) = caplog.records
    assert "must belong to the same cluster" in warning.message
