"""Requests that the frontend rejects without passing them on, and its status while consensus is stalled."""

import json

import pytest

from tests.unit.actors.frontend_harness import BUSY, INVALID, OK, STATUS, WRITE, FrontendHarness
from zraft.messages import Stalled, StatusResponse
from zraft.protocol.kinds import RequestKind
from zraft.protocol.permissions import Permissions


@pytest.mark.parametrize(
    ("kind", "body", "stalled", "status", "word"),
    [
        (WRITE, b"command", ("consensus",), BUSY, b"stalled"),
        (WRITE, Permissions("a", (b"a/",), ()).header + b"command", (), INVALID, b"permissions header"),
        (RequestKind.QUOTA, b'{"prefix": "a/", "bytes": -1}', (), INVALID, b"bytes"),
    ],
    ids=["stalled receiver", "own header", "negative quota"],
)
def test_a_rejected_request_reaches_no_actor(kind, body, stalled, status, word):
    scene = FrontendHarness()
    scene.say("supervisor", Stalled(stalled))
    assert scene.ask((1, kind, body)) == []
    ((_, received, text),) = scene.answers()
    assert received == status and word in text


def test_status_does_not_wait_for_a_stalled_actor():
    scene = FrontendHarness()
    scene.say("supervisor", Stalled(("consensus",)))
    for name, request in scene.ask((1, STATUS, b"")):
        scene.say(name, StatusResponse(request.token, {}))
    scene.wake(scene.context.now_ms())
    ((_, status, body),) = scene.answers()
    assert (status, json.loads(body)["role"]) == (OK, "stalled")
