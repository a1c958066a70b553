"""The applier applies entries in order, responds by token, and holds reads until their index is applied."""

import pytest

from tests.unit.fake_bus import FakeContext, deliver, run_batch
from zraft.actors.applier.actor import ANNOUNCED_RUNS, Applier
from zraft.actors.applier.snapshot_policy import SnapshotPolicy
from zraft.errors import ImpossibleState
from zraft.flow.limits import MAX_APPLYING_RUNS
from zraft.messages import (
    Applied,
    Apply,
    Entry,
    EntryKind,
    ReadAt,
    ReadSnapshot,
    Recover,
    Responses,
    ServeFrom,
    SnapshotRead,
    StatusRequest,
    StatusResponse,
)
from zraft.protocol.codec import Op, Query, ResultCode, decode_result, encode_command, encode_query, encode_result
from zraft.protocol.wire.clients import ResponseStatus
from zraft.protocol.wire.peers import pack_entries

OPEN = encode_command(0, 0, 0, Op.OPEN_SESSION)
GET_K = encode_query(Query.GET, b"k")


def put(session, number, value):
    return encode_command(session, number, number - 1, Op.SET, b"k", value)


def entries(first, *datas, tokens=None):
    """An Apply of commands (None: a no-op)."""
    kinds = [EntryKind.NOOP if data is None else EntryKind.COMMAND for data in datas]
    run = [Entry(1, 100, kind, data or b"") for kind, data in zip(kinds, datas, strict=True)]
    return Apply(first, pack_entries(run), tuple((tokens or {}).items()))


def progress(last_applied):
    return ("consensus", Applied(last_applied, 100, 0))


def applied_response(last_applied, requests=1):
    return ("consensus", Applied(last_applied, 100 if last_applied else 0, requests))


class Scene:
    """An applier on a node without a snapshot."""

    def __init__(self):
        self.context = FakeContext("applier")
        self.actor = Applier(self.context, SnapshotPolicy())
        self.actor.on_start()
        [(to, ask)] = self.context.taken()
        assert (to, ask) == ("snapshot_writer", ReadSnapshot("", 0, 0, ask.max_bytes))
        run_batch(self.actor, ("snapshot_writer", SnapshotRead("", 0, 0, b"", 0)))

    def say(self, *messages):
        run_batch(self.actor, *(("consensus", message) for message in messages))
        return self.context.taken()


@pytest.fixture
def scene():
    scene = Scene()
    assert scene.say(Recover()) == [applied_response(0)]
    return scene


def test_commands_are_applied_in_order_and_answered_by_token(scene):
    opened = entries(1, None, OPEN, tokens={2: 50})
    sent = scene.say(opened, entries(3, put(2, 1, b"a"), put(2, 2, b"b"), tokens={4: 51}))
    assert sent == [
        (
            "frontend",
            Responses(((50, ResponseStatus.OK, encode_result(0, 2)), (51, ResponseStatus.OK, encode_result(0, 2)))),
        )
    ]


def test_a_malformed_command_gets_an_error_result(scene):
    [(_, responses)] = scene.say(entries(1, b"\xc1 no command", tokens={1: 9}))
    [(token, status, body)] = responses.responses
    assert (token, status, decode_result(body)[0]) == (9, ResponseStatus.OK, ResultCode.BAD_COMMAND)
    assert scene.actor.machine.last_applied == 1


@pytest.mark.parametrize("first", [1, 2, 4])
def test_a_gap_or_a_repeated_entry_violates_an_invariant(scene, first):
    scene.say(entries(1, None, None))
    with pytest.raises(ImpossibleState, match=f"first_index={first}, last_applied=2"):
        deliver(scene.actor, "consensus", entries(first, None))


def test_progress_is_reported_after_half_a_window(scene):
    """This keeps consensus from waiting. There is at most one report per batch."""
    assert 2 * ANNOUNCED_RUNS <= MAX_APPLYING_RUNS
    for index in range(1, ANNOUNCED_RUNS):
        assert scene.say(entries(index, None)) == []
    assert scene.say(entries(ANNOUNCED_RUNS, None)) == [progress(ANNOUNCED_RUNS)]
    last = ANNOUNCED_RUNS + MAX_APPLYING_RUNS
    assert scene.say(*(entries(index, None) for index in range(ANNOUNCED_RUNS + 1, last + 1))) == [progress(last)]
    assert scene.say() == []


def test_the_response_to_recover_counts_as_a_progress_report(scene):
    scene.say(*(entries(index, None) for index in range(1, ANNOUNCED_RUNS)))
    assert scene.say(Recover()) == [applied_response(ANNOUNCED_RUNS - 1)]
    assert scene.say(entries(ANNOUNCED_RUNS, None)) == []


def test_a_read_waits_for_its_index(scene):
    scene.say(entries(1, OPEN))
    assert scene.say(ReadAt(3, ((70, GET_K),))) == []
    assert scene.say(entries(2, put(1, 1, b"early"))) == []
    sent = scene.say(entries(3, put(1, 2, b"late")), entries(4, None))
    [(token, status, body)] = sent[0][1].responses
    assert (token, status) == (70, ResponseStatus.OK)
    assert decode_result(body)[1][1] == b"late"


def test_the_response_to_a_term_read_starts_with_its_condition(scene):
    scene.say(entries(1, OPEN, put(1, 1, b"v")))
    [(_, responses)] = scene.say(ReadAt(1, ((70, GET_K), (71, GET_K)), b"if so: "), ReadAt(1, ((72, GET_K),)))
    [plain] = [body for token, _, body in responses.responses if token == 72]
    in_term = (ResponseStatus.IN_TERM, b"if so: " + plain)
    assert responses.responses == ((70, *in_term), (71, *in_term), (72, ResponseStatus.OK, plain))


def test_recover_rejects_pending_reads(scene):
    scene.say(entries(1, None), ReadAt(2, ((70, GET_K),)))
    assert scene.say(Recover()) == [applied_response(1), ("frontend", Responses(((70, ResponseStatus.BUSY, b""),)))]
    assert scene.say(entries(2, None)) == []


def test_an_unrelated_restart_keeps_pending_reads(scene):
    deliver(scene.actor, "consensus", ReadAt(1, ((70, GET_K),)))
    scene.actor.on_neighbour_restarted("transport")
    assert scene.say(entries(1, None))[0][0] == "frontend"


def test_status_describes_the_applied_state(scene):
    scene.say(entries(1, OPEN, put(1, 1, b"v")))
    [(to, response)] = scene.say(StatusRequest(3))
    state_hash = scene.actor.machine.state_hash
    fields = {
        "last_applied": 2,
        "revision": 1,
        "state_hash": state_hash,
        "recent_hashes": (),
        "minute_hash": None,
        "keys": 1,
        "sessions": 1,
    }
    fields |= {"leases": 0, "locks": 0, "loading": False, "taking_snapshot": None}
    fields |= {"store_bytes": 258, "quota_bytes": None}
    fields |= {
        "lease_bytes": 0,
        "prefix_quotas": [],
        "lease_owners": {},
        "max_owned_leases": None,
        "quota_set_by": [],
        "quota_rejections": 0,
    }
    assert (to, response) == ("consensus", StatusResponse(3, fields))


def test_large_reads_are_spread_over_several_batches(scene):
    value = bytes(1_000_000)
    scene.say(entries(1, None, OPEN, put(2, 1, value)))
    reads = tuple((token, GET_K) for token in range(12))
    [(to, responses)] = scene.say(ReadAt(3, reads))
    assert to == "frontend" and len(responses.responses) == 2
    answered = [token for token, _, _ in responses.responses]
    while scene.actor.wakeup_ms is not None:
        scene.actor.wakeup_ms = None
        scene.actor.on_wakeup(0)
        scene.actor.end_batch()
        [(to, responses)] = scene.context.taken()
        answered += [token for token, _, _ in responses.responses]
    assert answered == list(range(12))


# ---- feature level 2 ---------------------------------------------------------------------------------------------


def level_2_entries(first, *datas, time_ms=1_000):
    """Return an Apply of commands and CONFIG entries. Data that starts with a brace is a CONFIG entry."""
    kinds = [EntryKind.CONFIG if data.startswith(b"{") else EntryKind.COMMAND for data in datas]
    return Apply(first, pack_entries([Entry(1, time_ms, *entry) for entry in zip(kinds, datas, strict=True)]), ())


def test_the_next_lease_expiry_is_reported_to_consensus(scene):
    def reported(*messages):
        return [message.lease_ends_ms for _, message in scene.say(*messages) if type(message) is Applied]

    assert reported(level_2_entries(1, b'{"level": 2}', OPEN)) == []
    assert reported(level_2_entries(3, encode_command(2, 1, 0, Op.GRANT, 7, 5_000))) == [6_000]
    assert reported(level_2_entries(4, encode_command(2, 2, 0, Op.GRANT, 8, 9_000))) == [], "it ends later"
    assert reported(level_2_entries(5, encode_command(2, 3, 0, Op.GRANT, 9, 3_100))) == [4_100]
    assert reported(level_2_entries(6, encode_command(2, 4, 0, Op.RENEW, (9,)), time_ms=1_900)) == [], (
        "renewals can wait"
    )
    assert reported(level_2_entries(7, b"", time_ms=4_100)) == [5_000]
    assert reported(level_2_entries(8, b"", time_ms=5_000)) == [6_000] and scene.actor.machine.lease_count == 2
    assert reported(Recover()) == [6_000]


def test_the_next_expiry_of_a_renewable_lease_is_reported_before_it_can_hold_back_the_clock(scene):
    def reported(number, time_ms, *command):
        entries = level_2_entries(number + 2, encode_command(2, number, 0, *command), time_ms=time_ms)
        return [message.renewable_ends_ms for _, message in scene.say(entries) if type(message) is Applied]

    scene.say(level_2_entries(1, b'{"level": 3}', OPEN))
    assert reported(1, 1_000, Op.GRANT, 6, 8_300, True) == [0], "a delay has no holder"
    assert reported(2, 1_000, Op.GRANT, 7, 9_700) == [10_700]
    assert reported(3, 1_000, Op.GRANT, 8, 9_100) == [10_100]
    assert reported(4, 8_099, Op.RENEW, (7, 8)) == []
    assert reported(5, 8_100, Op.SET, b"a", b"") == [17_199]


def test_the_remaining_ttl_uses_the_leader_clock(scene):
    scene.say(level_2_entries(1, b'{"level": 2}', OPEN, encode_command(2, 1, 0, Op.GRANT, 7, 5_000)))
    [(_, responses)] = scene.say(ReadAt(3, ((1, encode_query(Query.LEASE, 7)),), b"", 4_000))
    assert decode_result(responses.responses[0][2])[:3] == (0, 5_000, 2_000)


def test_a_local_read_does_not_wait_behind_linearizable_ones(scene):
    scene.say(ServeFrom(1), entries(1, OPEN, put(1, 1, b"a")), ReadAt(9, ((2, GET_K),)))
    [(_, responses)] = scene.say(ReadAt(0, ((3, GET_K),)))
    [(token, status, body)] = responses.responses
    assert (token, status, decode_result(body)[1][1]) == (3, ResponseStatus.OK, b"a")
