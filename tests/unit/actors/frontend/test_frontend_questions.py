"""The frontend tells a client which of its requests need no retry."""

import pytest

from tests.unit.actors.frontend_harness import (
    DONE,
    NOT_LEADER,
    OK,
    PING,
    READ,
    READ_HERE,
    TERM,
    WATCH,
    WRITE,
    A,
    B,
    FrontendHarness,
)
from zraft.actors.frontend.leadership import GRACE_MS
from zraft.messages import LeaderChanged, Leading, Responses
from zraft.protocol.codec import Op, pack_command
from zraft.protocol.wire.clients import LEADER_ONLY, MAX_REQUESTS_PER_FRAME, WHAT_IS_PENDING, unpack_ids
from zraft.protocol.wire.values import MAX_ARRAY

LARGE_WRITE = pack_command(1, 1, 0, Op.SET, (b"k", bytes(500_000)))


def leading():
    scene = FrontendHarness()
    scene.say("consensus", Leading(scene.context.now_ms() + 500), LeaderChanged("n1"))
    return scene


def silent_for(duration_ms):
    """Return a leader that holds a read, and has not heard from consensus for this long."""
    scene = leading()
    scene.ask((1, READ, b""))
    scene.context.clock.now_ms += duration_ms
    return scene


def listed(scene, client=A):
    scene.answers(client)
    scene.ask((99, PING, WHAT_IS_PENDING), client=client)
    ((request_id, status, body),) = scene.answers(client)
    assert (request_id, status) == (99, OK)
    return list(unpack_ids(body))


def test_a_connection_learns_of_its_own_queued_and_running_requests():
    scene = leading()
    ((_, propose),) = scene.ask((1, WRITE, LARGE_WRITE), (2, WRITE, LARGE_WRITE))
    scene.ask((3, WATCH, b""), (4, READ, b""), (6, READ_HERE, b""))
    scene.ask((5, READ, b""), client=B)
    assert scene.actor.writes.queued
    assert (listed(scene), listed(scene, B), listed(scene, b"idle")) == ([1, 2, 4], [5], [])
    scene.say("applier", Responses(((propose.proposals[0][0], OK, DONE),)))
    assert listed(scene) == [2, 4]


def in_doubt():
    scene = silent_for(500)
    listed(scene)
    scene.context.clock.now_ms += GRACE_MS
    assert listed(scene) == []
    return scene


@pytest.mark.parametrize(("silent_ms", "later_ms", "ids"), [(499, 900, [1]), (500, 199, [1]), (500, 200, [])])
def test_nothing_is_listed_once_consensus_has_stayed_overdue(silent_ms, later_ms, ids):
    scene = silent_for(silent_ms)
    assert listed(scene) == [1], "the whole process may have been paused"
    scene.context.clock.now_ms += later_ms
    assert listed(scene) == ids
    scene.say("consensus", Leading(scene.context.now_ms() + 500))
    scene.context.clock.now_ms += 499
    assert listed(scene) == [1]


def test_a_leader_in_doubt_rejects_what_needs_consensus_and_draws_no_clients():
    scene = in_doubt()
    requests = (2, WRITE, LARGE_WRITE), (3, WATCH, b""), (4, TERM, b""), (5, READ_HERE, b""), (6, PING, LEADER_ONLY)
    assert [receiver for receiver, _ in scene.ask(*requests)] == ["applier"]
    assert scene.answers() == [(each, NOT_LEADER, b"") for each in (2, 3, 4)]
    scene.say("consensus", Leading(scene.context.now_ms() + 500))
    assert scene.answers() == [(6, OK, LEADER_ONLY)]


def test_an_overdue_leader_draws_no_clients_but_rejects_nothing():
    scene = silent_for(499)
    scene.ask((2, PING, LEADER_ONLY))
    assert scene.answers() == [(2, OK, LEADER_ONLY)]
    scene.context.clock.now_ms += 1
    scene.ask((3, PING, LEADER_ONLY), (4, READ, b""))
    assert scene.answers() == []
    assert listed(scene) == [1, 4]
    scene.say("consensus", Leading(scene.context.now_ms() + 500))
    assert scene.answers() == [(3, OK, LEADER_ONLY)]


def test_a_deposed_leader_lets_consensus_redirect_again():
    scene = in_doubt()
    scene.say("consensus", LeaderChanged("n2"))
    for _ in range(3):
        scene.context.clock.now_ms += GRACE_MS
        assert listed(scene) == []
    assert [receiver for receiver, _ in scene.ask((2, READ, b""))] == ["consensus"]


def test_a_former_leader_lists_nothing():
    """A read can wait there for an entry that its hung disk never stores."""
    scene = leading()
    scene.ask((1, READ, b""))
    scene.say("consensus", LeaderChanged(""))
    assert listed(scene) == []


def test_of_many_questions_at_once_only_the_last_gets_a_list():
    scene = leading()
    scene.ask(*((number, PING, WHAT_IS_PENDING) for number in range(100)))
    assert [request_id for request_id, _, _ in scene.answers()] == [99]


@pytest.mark.slow
def test_a_list_that_is_too_long_for_a_client_has_the_latest_ids():
    scene, ids = leading(), range(100, 100 + MAX_ARRAY + MAX_REQUESTS_PER_FRAME)
    for first in ids[::MAX_REQUESTS_PER_FRAME]:
        scene.ask(*((each, READ, b"") for each in range(first, first + MAX_REQUESTS_PER_FRAME)))
    assert listed(scene) == list(ids[-MAX_ARRAY:])
