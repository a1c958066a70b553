"""A timeout says why the nodes have no leader, if they know."""

import pytest

from tests.unit.client.scripted_cluster import BUSY, NOT_LEADER, A, B, C, Script, ok
from tests.wording import mentions
from zraft.client import requests
from zraft.client.core.cluster.discovery import CAUSE_VALID_SECONDS
from zraft.protocol.kinds import RequestKind


def reject_for(script, seconds, hint=""):
    """Respond to every attempt with NOT_LEADER."""
    end = script.now + seconds
    while script.now < end:
        for attempt in script.sent(after=0.01):
            script.response(attempt, NOT_LEADER, hint.encode())


@pytest.fixture
def script():
    script = Script().with_session()
    script.causes = dict.fromkeys((A, B, C), "no quorum")
    return script


def test_the_cause_before_the_first_election():
    script = Script()
    script.down, script.cluster_at, script.causes = {A, B}, {C: 0}, {C: "the first election needs n1 and n2"}
    outcome = script.set()
    script.sent(after=5.1)
    assert mentions(str(outcome.error), f"{C} has no leader: the first election needs n1 and n2 ... not applied")


def test_each_distinct_cause_is_given_once_and_asked_for_once_a_second(script):
    script.causes[C] = "it is not a member"
    outcome = script.get(timeout=2.5)
    reject_for(script, 2.6)
    assert str(outcome.error).count("no quorum") == 1 and f"{C} has no leader: it is not a member" in str(outcome.error)
    assert sorted(script.asked_why) == sorted([A, B, C] * 3)


def test_without_a_cause_the_error_points_to_health(script):
    script.causes = {}  # as from an older node
    outcome = script.get(timeout=1)
    reject_for(script, 1.1)
    assert mentions(str(outcome.error), "has no leader ... zraft-cli health") and "quorum" not in str(outcome.error)


def test_a_redirect_outdates_the_cause(script):
    outcome = script.get(timeout=1)
    reject_for(script, 0.5)
    reject_for(script, 0.6, hint=B)
    assert "redirects" in str(outcome.error) and "quorum" not in str(outcome.error)


def test_a_leader_outdates_the_cause(script):
    script.get()
    reject_for(script, 0.2)
    script.response(script.next_attempt(), body=ok(None, 1))
    script.down = {A, B, C}
    outcome = script.get(timeout=0.5)
    script.sent(after=0.6)
    assert "timed out" in str(outcome.error) and "quorum" not in str(outcome.error)


def test_a_cause_expires(script):
    outcome = script.get(timeout=CAUSE_VALID_SECONDS + 0.5)
    reject_for(script, 0.2)
    script.down = {A, B, C}
    script.sent(after=CAUSE_VALID_SECONDS + 0.5)
    assert "timed out" in str(outcome.error) and "quorum" not in str(outcome.error)


@pytest.mark.parametrize(("endpoints", "is_default"), [((A, B, C), True), ((A,), False)])
def test_only_the_default_endpoints_suggest_a_local_cluster(endpoints, is_default):
    script = Script(*endpoints)
    script.down = set(endpoints)
    outcome = script.get(timeout=1)
    script.sent(after=1.1)
    assert "can be reached" in str(outcome.error) and ("zraft-cluster" in str(outcome.error)) == is_default


DAMAGED = {"role": "damaged", "repair": {"reason": "a checksum is wrong", "waiting": "for a quorum"}}


@pytest.mark.parametrize("is_connected", [False, True])
def test_a_client_that_reaches_only_a_damaged_node_is_told_so(is_connected):
    script = Script(A).with_session() if is_connected else Script(A)
    script.cluster_at, script.status_at = {A: 0}, {A: DAMAGED}
    outcome = script.set(timeout=0.5)
    reject_for(script, 0.6)
    assert mentions(str(outcome.error), f"{A} has damaged data (a checksum is wrong) ... not applied")
    assert "leader" not in str(outcome.error)


def test_no_status_is_requested_during_an_election(script):
    script.causes = {}
    script.get()
    reject_for(script, 3)
    assert script.asked_why and not script.asked_status


def time_out_at_a_live_node(script, request, endpoint=None):
    outcome = script.submit(request, 0.05, endpoint)
    script.sent(after=0.1)
    return str(outcome.error)


READ = requests.get_value(b"k")
STALE_READ = READ._replace(kind=RequestKind.READ_HERE)


@pytest.mark.parametrize("read", [READ, STALE_READ], ids=["linearizable", "stale"])
@pytest.mark.parametrize("failure", ["down", NOT_LEADER, BUSY, "pinned"])
def test_a_timeout_does_not_blame_a_failure_that_is_long_over(failure, read):
    script = Script(A).with_session()
    outcome = script.submit(read)
    if failure == "down":
        script.down = {A}
        script.sent(after=0.5)
        script.down = set()
    elif failure != "pinned":
        script.response(script.next_attempt(), failure)
    script.response(script.next_attempt(), body=ok(None, 1))
    assert (outcome.times, outcome.error) == (1, None)
    if failure == "pinned":
        script.submit(read, endpoint=A)
        script.response(script.next_attempt(), BUSY)
    script.sent(after=10)
    assert time_out_at_a_live_node(script, read) == "get: timed out"
    assert time_out_at_a_live_node(script, read, A) == f"get: {A} does not respond"


def test_a_successful_read_does_not_hide_why_a_write_is_rejected():
    script = Script(A).with_session()
    outcome = script.set(timeout=3)
    while not outcome.times:
        script.get()
        for attempt in script.sent(after=0.01):
            if attempt.kind == RequestKind.WRITE:
                script.response(attempt, BUSY, b"the disk is full")
            else:
                script.response(attempt, body=ok(None, 1))
    assert "the disk is full" in str(outcome.error)
