"""Stale reads and backups need a state that is known to be recent (stale-is-not-ancient)."""

import json

import pytest

from tests.unit.actors.applier_harness import OK, REFUSED, ApplierHarness, entries, machine_after, taken
from zraft.messages import ReadAt, ServeFrom, TakeSnapshot
from zraft.protocol.codec import Query, encode_query
from zraft.protocol.rejections import CATCHING_UP, NO_RECENT_STATE, Reason, classify
from zraft.protocol.wire.clients import ResponseStatus

QUERY = encode_query(Query.GET, b"key %06d" % 30)
LEADERLESS = ServeFrom(0, is_leaderless=True)


@pytest.fixture
def scene():
    """An applier that has loaded a snapshot of 20 entries, and has not heard from consensus."""
    scene = ApplierHarness(disk=taken(20)).begin()
    scene.applier.serve_from = ServeFrom(0)
    return scene


def read(scene):
    scene.say(ReadAt(0, ((1, QUERY),)), sender="frontend")
    [(_, status, body)] = scene.responses()
    return status, body


def test_a_stale_read_is_rejected_until_the_hint_is_applied(scene):
    assert read(scene) == (ResponseStatus.BUSY, CATCHING_UP.encode())
    scene.say(ServeFrom(30), entries(21, 29))
    assert read(scene) == (ResponseStatus.BUSY, CATCHING_UP.encode())
    scene.say(entries(30, 30))
    assert read(scene) == (OK, machine_after(30).query(QUERY))


def test_without_a_hint_or_a_leader_both_are_rejected_at_once(scene):
    scene.say(LEADERLESS)
    assert read(scene) == (ResponseStatus.BUSY, NO_RECENT_STATE.encode())
    scene.say(TakeSnapshot(2, 0), sender="frontend")
    assert scene.responses() == [(2, REFUSED, NO_RECENT_STATE.encode())]
    assert "zraft-cli salvage" in NO_RECENT_STATE
    assert (classify(NO_RECENT_STATE), classify(CATCHING_UP)) == (Reason.NO_RECENT_STATE, Reason.CATCHING_UP)


def test_a_backup_waits_for_the_replay_and_takes_no_snapshot_from_the_middle_of_it(scene):
    scene.say(ServeFrom(40), TakeSnapshot(1, 0), entries(21, 30))
    scene.say(TakeSnapshot(2, machine_after(30).revision))
    scene.say(entries(31, 40))
    scene.deliver()
    assert [(token, json.loads(body)["index"]) for token, _, body in scene.responses()] == [(2, 30), (1, 40)]


def test_a_waiting_backup_is_rejected_when_the_leader_is_lost(scene):
    scene.say(TakeSnapshot(1, 0))
    assert scene.responses() == []
    scene.say(LEADERLESS)
    assert scene.responses() == [(1, REFUSED, NO_RECENT_STATE.encode())]
