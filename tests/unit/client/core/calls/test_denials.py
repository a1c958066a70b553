"""Calls whose credentials a node no longer accepts wait for other credentials."""

import pytest

from tests.unit.client.scripted_cluster import UNKNOWN, A, B, C, ok
from zraft.client import requests
from zraft.errors import OutcomeUnknown, PermissionDenied
from zraft.protocol.wire.clients import ResponseStatus

UNKNOWN_KEY = b"the client's credentials are not in this node's access list"


def deny(script, attempt, text=UNKNOWN_KEY):
    """Deny an attempt of a client that has a credentials file."""
    script.core.denials.due_at = script.now + 1000
    script.response(attempt, ResponseStatus.FORBIDDEN, text)
    script.core.denials.due_at = script.now + 1000


def test_a_write_is_retried_on_a_new_connection_with_the_same_sequence_number(script):
    outcome = script.set()
    first = script.next_attempt()
    script.response(first, UNKNOWN)
    deny(script, script.next_attempt())
    assert script.sent(after=1.0) == [] and outcome.times == 0
    assert script.core.denials.reconnect(A)
    again = script.next_attempt()
    assert A in script.dropped and (again.endpoint, again.command) == (A, first.command)
    script.response(again, body=ok(5))
    assert (outcome.times, outcome.value) == (1, 5)


def test_a_reconnection_retries_the_calls_in_flight_and_those_for_one_node(script):
    script.submit(requests.status(), endpoint=B)
    deny(script, script.next_attempt())
    script.get()
    script.next_attempt()
    assert script.core.denials.reconnect(A) and script.core.denials.reconnect(B)
    assert sorted(attempt.endpoint for attempt in script.sent()) == [A, B]


def test_a_connection_is_kept_for_a_request_that_cannot_be_repeated(script):
    outcome = script.submit(requests.set_key(b"k", b"v")._replace(repeatable=False))
    attempt = script.next_attempt()
    assert not script.core.denials.reconnect(A)
    script.response(attempt, body=ok(1))
    assert outcome.error is None and script.core.denials.reconnect(A)


def test_denied_calls_fail_when_the_patience_ends_or_just_before_their_deadline(script):
    hurried, patient = script.set(timeout=0.5), script.get(timeout=60)
    for attempt in script.sent():
        deny(script, attempt)
    script.core.denials.fail(A, 10.0, script.now + 0.45)
    assert type(hurried.error) is PermissionDenied and patient.times == 0
    assert script.core.dropped_endpoints() == set()
    script.core.denials.fail(A, 10.0, script.now + 10.0)
    assert type(patient.error) is PermissionDenied and hurried.times == 1
    assert script.core.dropped_endpoints() == {A, B, C}


def test_a_denied_write_with_an_earlier_attempt_has_an_unknown_outcome(script):
    outcome = script.set()
    script.response(script.next_attempt(), UNKNOWN)
    deny(script, script.next_attempt())
    script.core.denials.fail(A, 0.0, script.now)
    assert type(outcome.error) is OutcomeUnknown


def test_a_missing_permission_is_never_held(script):
    outcome = script.set()
    deny(script, script.next_attempt(), b"this needs the role write; web has the role read")
    assert type(outcome.error) is PermissionDenied


def test_credentials_that_cannot_change_fail_at_once(script):
    outcome = script.get()
    script.response(script.next_attempt(), ResponseStatus.FORBIDDEN, UNKNOWN_KEY)
    assert type(outcome.error) is PermissionDenied


def test_a_late_denial_does_not_hold_a_call_that_was_retried(script):
    script.get()
    first = script.next_attempt()
    script.core.denials.reconnect(A)
    script.next_attempt()
    deny(script, first)
    assert script.core.denials.endpoints() == []


def test_a_held_call_is_sent_once_after_the_cluster_was_replaced(script):
    script.get()
    deny(script, script.next_attempt())
    script.core._switch_cluster(1, script.now)
    script.core.denials.reconnect(A)
    assert len(script.sent()) == 1


@pytest.mark.parametrize("is_forwarding", [False, True])
def test_only_a_forwarded_call_is_retried_with_the_same_key_and_only_after_a_pause(script, is_forwarding):
    script.get()
    deny(script, script.next_attempt())
    script.core._route.is_forwarding = is_forwarding
    script.core.denials.retry_forwarded(1.0, script.now + 0.5)
    assert script.core.denials.endpoints() == [A]
    script.core.denials.retry_forwarded(1.0, script.now + 1.0)
    assert script.core.denials.endpoints() == ([] if is_forwarding else [A])
