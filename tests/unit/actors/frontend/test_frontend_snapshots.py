"""How the frontend handles requests to take a snapshot (COMPACT) and to read one (SNAPSHOT)."""

import pytest

from tests.unit.actors.frontend_harness import BUSY, COMPACT, INVALID, OK, REFUSED, SNAPSHOT, FrontendHarness
from tests.wording import mentions
from zraft.bus.encoding import pack_bus
from zraft.flow.limits import BACKUP_CHUNK_BYTES, MAX_PENDING_BYTES
from zraft.messages import ReadSnapshot, Responses, SnapshotRead, TakeSnapshot
from zraft.protocol.kinds import LimitClass
from zraft.protocol.wire.clients import unpack_chunk

READ_START = b'{"index": 0, "offset": 0}'


@pytest.fixture
def scene():
    return FrontendHarness()


def test_a_snapshot_request_goes_to_the_applier(scene):
    sent = scene.ask((1, COMPACT, b'{"revision": 17}'))
    token = scene.actor.pending.last_token
    assert sent == [("applier", TakeSnapshot(token, 17))]
    assert scene.answers() == []
    scene.say("applier", Responses(((token, OK, b'{"index": 20}'),)))
    assert scene.answers() == [(1, OK, b'{"index": 20}')]
    assert (scene.actor.pending.by_token, scene.actor.pending.limits[LimitClass.DATA].size_bytes) == ({}, 0)


def test_bytes_of_a_snapshot_come_from_the_snapshot_writer(scene):
    sent = scene.ask((1, SNAPSHOT, READ_START), (2, SNAPSHOT, b'{"index": 20, "offset": 1000}'))
    last = scene.actor.pending.last_token
    assert sent == [
        ("snapshot_writer", ReadSnapshot(str(last - 1), 0, 0, BACKUP_CHUNK_BYTES)),
        ("snapshot_writer", ReadSnapshot(str(last), 20, 1000, BACKUP_CHUNK_BYTES)),
    ]
    scene.say("snapshot_writer", SnapshotRead(str(last), 20, 1000, b"rest", 1004))
    [(number, status, body)] = scene.answers()
    assert (number, status, unpack_chunk(body)) == (2, OK, (20, 1000, 1004, b"rest"))
    scene.say("snapshot_writer", SnapshotRead(str(last - 1), 0, 0, b"", 0))
    ((number, status, text),) = scene.answers()
    assert (number, status) == (1, REFUSED) and mentions(text.decode(), "n1 ... no such snapshot")
    assert (scene.actor.pending.by_token, scene.actor.pending.limits[LimitClass.DATA].size_bytes) == ({}, 0)


def test_an_unsolicited_chunk_is_dropped(scene):
    scene.ask((1, SNAPSHOT, READ_START))
    answer = SnapshotRead(str(scene.actor.pending.last_token), 20, 0, b"x", 1)
    scene.say("snapshot_writer", answer, answer, answer._replace(reader="5"))
    assert len(scene.answers()) == 1
    assert scene.actor.pending.limits[LimitClass.DATA].size_bytes == 0


BAD_NUMBERS = (b'"1"', b"1.0", b"true", b"null", b"-1", b"9223372036854775808", b"[1]", b"1e400", b"NaN")
JUNK = (b"", b"\xff", b"[]", b"5", b"null", b"{}", b'{"revision": 1', b"[" * 100_000, b'{"index": 1}', b'{"offset": 1}')
BAD_BODIES = [
    *JUNK,
    *(b'{"revision": %b}' % number for number in BAD_NUMBERS),
    *(b'{"index": %b, "offset": 0}' % number for number in BAD_NUMBERS),
    *(b'{"index": 0, "offset": %b}' % number for number in BAD_NUMBERS),
]


@pytest.mark.slow
@pytest.mark.parametrize("kind", [COMPACT, SNAPSHOT])
@pytest.mark.parametrize("body", BAD_BODIES, ids=lambda body: repr(body[:40]))
def test_malformed_snapshot_requests_are_rejected(scene, body, kind):
    assert scene.ask((1, kind, body)) == []
    [(number, status, text)] = scene.answers()
    assert (number, status) == (1, INVALID)
    assert mentions(text.decode(), "JSON object ... non-negative integer")
    assert scene.actor.pending.by_token == {}


def test_the_largest_allowed_integers_can_be_forwarded(scene):
    most = b"%d" % ((1 << 63) - 1)
    sent = scene.ask(
        (1, COMPACT, b'{"revision": %b}' % most), (2, SNAPSHOT, b'{"index": %b, "offset": %b}' % (most, most))
    )
    assert [to for to, _ in sent] == ["applier", "snapshot_writer"]
    for _, message in sent:
        pack_bus("frontend", 1, 1, message)


def test_pending_chunk_reads_are_bounded_by_response_size(scene):
    for number in range(2 * MAX_PENDING_BYTES // BACKUP_CHUNK_BYTES):
        scene.ask((number, SNAPSHOT, READ_START))
    refused = scene.answers()
    assert {status for _, status, _ in refused} == {BUSY}
    waiting = list(scene.actor.pending.by_token)
    assert len(waiting) * BACKUP_CHUNK_BYTES <= MAX_PENDING_BYTES + BACKUP_CHUNK_BYTES
    scene.say("snapshot_writer", *(SnapshotRead(str(token), 20, 0, b"x", 1) for token in waiting))
    assert scene.actor.pending.limits[LimitClass.DATA].size_bytes == 0
    assert len(scene.ask((1, SNAPSHOT, READ_START))) == 1
