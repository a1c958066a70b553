"""A feed lasts in the frontend until the applier ends it, which it does once nobody wants the feed."""

import pytest

from tests.unit.actors.frontend_harness import OK, PARTIAL, PING, READ, A, B, FrontendHarness
from zraft.flow import limits
from zraft.messages import CancelReads, Responses
from zraft.protocol.kinds import RequestKind
from zraft.protocol.wire.clients import END_WATCH, ResponseStatus

END_7 = 0, PING, END_WATCH + (7).to_bytes(8)


def send(scene, client=A, kind=RequestKind.FEED):
    scene.ask((7, kind, b"query"), client=client)
    return scene.actor.pending.last_token


def respond(scene, tokens, status=PARTIAL, body=b"changes"):
    return scene.say("applier", Responses(((tokens, status, body),)))


@pytest.mark.parametrize("body", [b"small", bytes(2 * limits.SMALL_BYTES)], ids=["small", "large"])
@pytest.mark.parametrize(("status", "left"), [(PARTIAL, 2), (OK, 0)])
def test_one_row_reaches_every_member_of_a_group(status, left, body):
    scene = FrontendHarness()
    assert respond(scene, (send(scene, A), send(scene, B)), status, body) == []
    assert scene.answers(A) == scene.answers(B) == [(7, status, body)]
    assert scene.actor.status()["client_watches"] == left


def test_an_ended_feed_counts_until_the_applier_has_dropped_it_and_gets_no_response():
    scene = FrontendHarness()
    mine, other = send(scene, A), send(scene, B)
    assert scene.ask(END_7) == [("applier", CancelReads((mine,)))]
    assert respond(scene, (mine, other)) == [("applier", CancelReads((mine,)))], "the first one has overtaken the feed"
    assert scene.actor.status()["client_watches"] == 2
    respond(scene, mine, ResponseStatus.BUSY, b"")
    assert (scene.answers(A), len(scene.answers(B)), scene.actor.status()["client_watches"]) == ([], 1, 1)


def test_only_a_watch_can_be_ended():
    scene = FrontendHarness()
    token = send(scene, kind=READ)
    assert scene.ask(END_7) == scene.ask(END_7, client=B) == []
    respond(scene, token, OK, b"value")
    assert scene.answers() == [(7, OK, b"value")]


def test_a_feed_that_the_frontend_has_ended_is_canceled_at_its_next_response():
    scene = FrontendHarness()
    token = send(scene)
    scene.actor.fail_requests("consensus")
    assert respond(scene, token) == [("applier", CancelReads((token,)))]
    assert scene.answers() == [(7, ResponseStatus.UNKNOWN, b"")]


def test_an_old_feed_is_overdue_only_once_it_has_waited_long_for_room(monkeypatch):
    scene = FrontendHarness()
    token = send(scene)
    scene.wake(scene.context.now_ms() + 3 * limits.OVERDUE_MS)
    with monkeypatch.context() as patch:
        patch.setattr(scene.actor.deferred, "_has_room", lambda connection, size: False)
        respond(scene, token, body=bytes(2 * limits.SMALL_BYTES))
        scene.wake(scene.context.now_ms() + limits.OVERDUE_MS - 1)
        assert scene.answers() == []
        scene.wake(scene.context.now_ms() + 1_000)
    assert scene.answers() == [(7, ResponseStatus.BUSY, b"")]
