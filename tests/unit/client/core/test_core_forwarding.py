"""A client asks for forwarding when it cannot reach the leader, and looks out for a new or a reachable leader."""

import pytest

from tests.unit.client.scripted_cluster import NOT_LEADER, UNKNOWN, A, B, C, Script, ok
from zraft.client import requests
from zraft.client.core.routing.link import TRANSFER_SECONDS
from zraft.errors import OutcomeUnknown
from zraft.protocol.wire.clients import LEADER_ONLY


def redirected_until_forwarded(script, leader=A, within=0.5):
    """Respond to each attempt with a redirect to `leader`, and return the first that asks for forwarding."""
    end = script.now + within
    while script.now < end:
        for attempt in script.sent(after=0.005):
            if attempt.is_forwarded:
                return attempt
            if attempt.endpoint == B:
                script.response(attempt, NOT_LEADER, leader.encode())
    return None


@pytest.fixture
def script():
    """A client of B that cannot reach the leader A, and has a session."""
    script = Script(B)
    script.down = {A}
    script.set()
    script.response(redirected_until_forwarded(script), body=ok(1000))
    script.response(script.next_attempt(), body=ok(1))
    return script


def test_a_redirect_that_works_is_followed():
    script = Script(B)
    script.get()
    script.response(script.next_attempt(), NOT_LEADER, A.encode())
    attempt = script.next_attempt()
    assert (attempt.endpoint, attempt.is_forwarded) == (A, False)


@pytest.mark.parametrize("leader", [A, B, "tcp://*:7101"])
def test_any_useless_redirect_leads_to_forwarding(leader):
    script = Script(B)
    script.down = {A}
    script.get()
    assert redirected_until_forwarded(script, leader, within=0.2).endpoint == B


def test_a_closed_tunnel_repeats_writes_but_not_a_transfer(script):
    write, transfer = script.set(timeout=0.2), script.submit(requests.transfer_leadership(None))
    sent = {attempt.kind: attempt for attempt in script.sent()}
    script.response(sent[transfer.call.request.kind]._replace(id=0), UNKNOWN)
    again = script.next_attempt()
    assert again.number == sent[again.kind].number
    script.response(sent[transfer.call.request.kind])
    script.down.add(B)
    script.response(again, NOT_LEADER)
    script.sent(after=0.3)
    assert (transfer.times, transfer.error, type(write.error)) == (1, None, OutcomeUnknown)


def test_the_client_returns_to_the_leader_with_its_pending_writes_in_order(script):
    script.down = set()
    script.now += 1
    script.set()
    first = script.next_attempt()
    script.response(next(each for each in script.leader_probes if each.endpoint == A), body=LEADER_ONLY)
    script.set()
    sent = [(attempt.endpoint, attempt.number, attempt.is_forwarded) for attempt in script.sent()]
    assert sent == [(A, first.number, False), (A, first.number + 1, False)]


def test_a_frozen_leader_is_left_as_soon_as_another_node_leads():
    script = Script().with_session()
    script.down = {C}
    script.set()
    assert len(script.sent(after=0.14)) == 1 and not script.leader_probes
    script.sent(after=0.02)
    script.down = set()
    script.core.on_writable(C, script.now)
    script.sent()
    older, elected = script.leader_probes
    script.response(older)  # a released node responds at once, without a body
    assert script.sent() == []
    script.response(elected, body=LEADER_ONLY)
    assert [attempt.endpoint for attempt in script.sent()] == [C]


def test_a_silent_leader_gets_time_for_a_large_message_before_its_calls_are_forwarded():
    script = Script(A, B)
    script.members = {A: [A, B]}
    script.with_session()
    script.held = []  # a silent node does not respond to discovery either
    script.set(bytes(100_000), timeout=60)
    assert redirected_until_forwarded(script, within=TRANSFER_SECONDS + 2) is None
    assert redirected_until_forwarded(script, within=3) is not None
