"""The frontend's batching, response routing, limits and status requests."""

import json

import pytest

from tests.unit.actors.frontend_harness import (
    BUSY,
    CHAOS,
    CLUSTER,
    COMMAND,
    COMPACT,
    ENDPOINTS,
    IN_TERM,
    INVALID,
    MEMBERS,
    NOT_LEADER,
    OK,
    OTHER_CLUSTER,
    PING,
    READ,
    READ_HERE,
    READ_IN_TERM,
    REASONS,
    REFUSED,
    SNAPSHOT,
    STATUS,
    TERM,
    TRANSFER,
    UNKNOWN,
    WATCH,
    WRITE,
    A,
    B,
    FrontendHarness,
)
from zraft.actors.frontend.actor import OVERLOADED
from zraft.actors.frontend.responses import RESPONSE_FRAME_BYTES
from zraft.bus.encoding import pack_bus
from zraft.bus.status_gatherer import DISK_STATUS_TIMEOUT_MS, STATUS_TIMEOUT_MS
from zraft.flow import limits
from zraft.flow.limits import MAX_REQUEST_BYTES
from zraft.messages import (
    ChangeMembers,
    Endpoints,
    Read,
    ReadInTerm,
    Responses,
    SetFaults,
    StatusRequest,
    StatusResponse,
    TermRequest,
    TransferLeadership,
)
from zraft.protocol.wire.clients import ResponseStatus, pack_requests, unpack_responses


def tokens_of(message):
    return [token for token, _ in message[0]]


# ---- requests ------------------------------------------------------------------------------------------------------


@pytest.fixture
def scene():
    return FrontendHarness()


def test_a_batch_is_forwarded_as_one_message_per_kind(scene):
    sent = scene.frames(
        (A, pack_requests([(1, WRITE, b"w1"), (2, READ, b"r1")])),
        (B, pack_requests([(1, WRITE, b"w2"), (2, READ, b"r2")])),
    )
    assert [to for to, _ in sent] == ["consensus", "consensus"]
    assert [body for _, body in sent[0][1].proposals] == [b"w1", b"w2"]
    assert [body for _, body in sent[1][1].reads] == [b"r1", b"r2"]
    assert len({*tokens_of(sent[0][1]), *tokens_of(sent[1][1])}) == 4
    assert scene.port.sent == []


def test_writes_of_both_kinds_leave_in_order_with_whether_any_may_use_leases():
    harness = FrontendHarness()
    sent = harness.ask((1, WRITE, b"a"), (2, COMMAND, b"b"), (3, WRITE, b"c")) + harness.ask((4, WRITE, b"d"))
    assert [(message.may_use_leases, [body for _, body in message.proposals]) for _, message in sent] == [
        (True, [b"a", b"b", b"c"]),
        (False, [b"d"]),
    ]


def test_a_local_read_goes_directly_to_the_applier():
    [(to, message)] = FrontendHarness().ask((1, READ_HERE, b"query"))
    assert (to, message.read_index, [query for _, query in message.reads]) == ("applier", 0, [b"query"])


def test_term_reads_and_term_requests_are_batched_separately(scene):
    sent = scene.frames(
        (A, pack_requests([(1, READ_IN_TERM, b"r1"), (2, READ, b"r2"), (3, TERM, b"")])),
        (B, pack_requests([(1, READ_IN_TERM, b"r3"), (2, TERM, b"")])),
    )
    assert [(to, type(message)) for to, message in sent] == [
        ("consensus", ReadInTerm), ("consensus", Read), ("consensus", TermRequest)
    ]  # fmt: skip
    assert [body for _, body in sent[0][1].reads] == [b"r1", b"r3"]
    first, second = tokens_of(sent[0][1])
    third, fourth = sent[2][1].tokens
    scene.say("applier", Responses(((second, IN_TERM, b"a"), (first, IN_TERM, b"b"))))
    scene.say("consensus", Responses(((third, OK, b"c"), (fourth, OK, b"d"))))
    assert scene.answers(A) == [(1, IN_TERM, b"b"), (3, OK, b"c")]
    assert scene.answers(B) == [(1, IN_TERM, b"a"), (2, OK, b"d")]


def test_each_client_gets_its_responses_in_one_frame(scene):
    [(_, mine)] = scene.ask((10, WRITE, b""), (11, WRITE, b""))
    [(_, theirs)] = scene.ask((10, READ, b""), client=B)
    first, second = tokens_of(mine)
    [third] = tokens_of(theirs)
    assert (
        scene.say("applier", Responses(((second, OK, b"2"), (third, OK, b"3"))), Responses(((first, OK, b"1"),))) == []
    )
    assert len(scene.port.sent) == 2
    assert scene.answers(A) == [(11, OK, b"2"), (10, OK, b"1")]
    assert scene.answers(B) == [(10, OK, b"3")]


def test_a_request_is_answered_once(scene):
    [(_, propose)] = scene.ask((10, WRITE, b""))
    [token] = tokens_of(propose)
    scene.say("consensus", Responses(((token, NOT_LEADER, b""), (token, OK, b""))))
    scene.say("applier", Responses(((token, OK, b""),)))
    assert scene.answers() == [(10, NOT_LEADER, b"")]


def test_a_ping_is_answered_at_once(scene):
    assert scene.ask((5, PING, b"")) == []
    assert scene.answers() == [(5, OK, b"")]


@pytest.mark.parametrize("kind", [0, 99, -3, (1 << 64) - 1])
def test_unknown_kinds_are_invalid(scene, kind):
    assert scene.ask((5, kind, b"")) == []
    assert scene.answers() == [(5, INVALID, f"no request of kind {kind} in this version".encode())]
    assert scene.actor.status()["client_refused"] == 1


def test_oversized_commands_are_invalid(scene):
    assert len(scene.ask((1, WRITE, bytes(MAX_REQUEST_BYTES)))) == 1
    assert scene.ask((2, WRITE, bytes(MAX_REQUEST_BYTES + 1)), (3, READ, bytes(MAX_REQUEST_BYTES + 1))) == []
    assert [(number, status) for number, status, _ in scene.answers()] == [(2, INVALID), (3, INVALID)]


def test_requests_beyond_the_pending_limit_get_busy(monkeypatch):
    monkeypatch.setattr(limits, "MAX_PENDING", 2)
    scene = FrontendHarness()
    [(_, propose)] = scene.ask((1, WRITE, b""), (2, WRITE, b""), (3, WRITE, b""), (4, READ, b""), (5, PING, b""))
    assert len(propose.proposals) == 2
    assert scene.answers() == [(3, BUSY, OVERLOADED), (4, BUSY, OVERLOADED), (5, OK, b"")]
    scene.say("applier", Responses(((tokens_of(propose)[0], OK, b""),)))
    assert len(scene.ask((6, WRITE, b""))) == 1, "there is room again"


@pytest.mark.parametrize("frame", [b"", b"\xc1", b"\x92\x09\x90", pack_requests([]) + b"x"])
def test_bad_frames_are_dropped_and_counted(scene, frame):
    scene.frames((A, frame), (A, pack_requests([(1, PING, b"")])))
    assert scene.answers() == [(1, OK, b"")]
    status = scene.actor.status()
    assert (status["client_dropped_in"], status["client_frames_in"]) == (1, 1)


def test_large_replies_are_spread_over_frames(scene):
    [(_, reads)] = scene.ask(*((number, READ, b"") for number in range(5)))
    body = bytes(RESPONSE_FRAME_BYTES // 2)
    scene.say("applier", Responses(tuple((token, OK, body) for token in tokens_of(reads))))
    assert len(scene.port.sent) == 2
    assert [number for number, _, _ in scene.answers()] == [0, 1, 2, 3, 4]


# ---- incarnations --------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("kind", "body", "answered_by"),
    [
        *((kind, b"", ("consensus", "applier")) for kind in (WRITE, COMMAND, READ, READ_IN_TERM, WATCH)),
        *((kind, b"", ("consensus",)) for kind in (TERM, TRANSFER, MEMBERS)),
        (READ_HERE, b"", ("applier",)),
        (COMPACT, b'{"revision": 1}', ("applier",)),
        (SNAPSHOT, b'{"index": 0, "offset": 0}', ("snapshot_writer",)),
        (CHAOS, b'{"op": "kill-actor", "actor": "consensus"}', ()),  # the supervisor lives as long as the node
    ],
)
def test_the_outcome_is_unknown_if_a_responsible_actor_restarts(kind, body, answered_by):
    for name in ("log_writer", "snapshot_writer", "applier", "election_timer", "transport", "consensus"):
        scene = FrontendHarness()
        scene.ask((1, kind, body))
        scene.restarted(name)
        assert scene.answers() == [(1, UNKNOWN, b"")] * (name in answered_by)
        scene.say("consensus", Responses(((scene.actor.pending.last_token, OK, b"late"),)))
        assert scene.answers() == [(1, OK, b"late")] * (name not in answered_by)


def test_tokens_of_earlier_incarnations_are_ignored():
    [(_, old)] = FrontendHarness(incarnation=1).ask(*((number, WRITE, b"") for number in range(1000)))
    scene = FrontendHarness(incarnation=2)
    [(_, new)] = scene.ask(*((number, WRITE, b"") for number in range(1000)))
    assert not set(tokens_of(old)) & set(tokens_of(new))
    scene.say("applier", Responses(tuple((token, OK, b"") for token in tokens_of(old))))
    assert scene.answers() == []


def test_each_incarnation_has_its_own_epoch():
    incarnations = set()
    for incarnation in (1, 2):
        scene = FrontendHarness(incarnation)
        scene.ask((1, PING, b""))
        scene.ask((2, PING, b""))
        seen = {unpack_responses(frame).frontend_id for _, frame in scene.port.sent}
        assert len(seen) == 1
        incarnations |= seen
    assert len(incarnations) == 2


# ---- members -------------------------------------------------------------------------------------------------------


def test_a_membership_change_is_forwarded_without_decoding(scene):
    [(to, message)] = scene.ask((1, MEMBERS, b"\xffwhatever"))
    assert (to, message) == ("consensus", ChangeMembers(scene.actor.pending.last_token, b"\xffwhatever"))
    scene.say("consensus", Responses(((message.token, REFUSED, b"n4 is a member already"),)))
    assert scene.answers() == [(1, REFUSED, b"n4 is a member already")]


def test_the_latest_endpoints_are_returned_immediately(scene):
    assert scene.ask((1, ENDPOINTS, b"")) == []
    assert scene.answers() == [(1, OK, b"[]")], "no endpoints are known yet"
    for clients in (("tcp://a:1",), ("tcp://a:1", "tcp://b:2")):
        assert scene.say("consensus", Endpoints(clients, 7)) == []
        assert scene.ask((2, ENDPOINTS, b"")) == []
        [(number, status, body)] = scene.answers()
        assert (number, status, json.loads(body)) == (2, OK, list(clients))
    scene.restarted("consensus")
    scene.ask((3, ENDPOINTS, b""))
    assert json.loads(scene.answers()[0][2]) == ["tcp://a:1", "tcp://b:2"], "kept across a consensus restart"


def test_endpoint_requests_bypass_the_pending_limit(monkeypatch):
    monkeypatch.setattr(limits, "MAX_PENDING", 0)
    scene = FrontendHarness()
    scene.ask((1, ENDPOINTS, b""), (2, READ, b""))
    assert scene.answers() == [(1, OK, b"[]"), (2, BUSY, OVERLOADED)]


# --- cluster ID checks

OURS, OTHERS = (0, CLUSTER, b"000000000000002a"), (0, CLUSTER, b"000000000000002b")


def test_requests_with_a_matching_cluster_id_are_accepted(scene):
    scene.say("consensus", Endpoints((), 42))
    [(_, message)] = scene.ask(OURS, (1, WRITE, b"w1"), (2, PING, b""))
    assert [body for _, body in message.proposals] == [b"w1"]
    assert scene.answers() == [(2, OK, b"")]


def test_all_requests_for_another_cluster_are_rejected(scene):
    """The rejection applies only to that frame."""
    scene.say("consensus", Endpoints((), 42))
    frame = pack_requests([OTHERS, (1, WRITE, b"w1"), (2, WATCH, b"q"), (3, READ, b"r"), (4, MEMBERS, b"{}")])
    [(_, message)] = scene.frames((A, frame), (A, pack_requests([(5, WRITE, b"w2")])))
    assert [body for _, body in message.proposals] == [b"w2"]
    assert scene.answers() == [(number, OTHER_CLUSTER, b"000000000000002a") for number in (1, 2, 3, 4)]


def test_a_node_without_a_cluster_id_rejects_requests_that_name_one(scene):
    assert scene.ask(OURS, (1, WRITE, b"w1")) == []
    scene.say("consensus", Endpoints((), 0))
    assert scene.ask(OURS, (2, WRITE, b"w1")) == []
    assert scene.answers() == [(1, NOT_LEADER, b""), (2, NOT_LEADER, b"")]


# ---- transfers and faults ------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("body", "target"), [(b"n2", "n2"), (b"", "")])
def test_a_transfer_goes_to_consensus(scene, body, target):
    [(to, message)] = scene.ask((1, TRANSFER, body))
    assert (to, type(message), message.target) == ("consensus", TransferLeadership, target)


def test_a_transfer_target_must_be_valid_utf8(scene):
    assert scene.ask((1, TRANSFER, b"\xff")) == []
    assert scene.answers()[0][1] == INVALID


@pytest.mark.parametrize("fault", [b'{"op": "heal"}', b"junk"])
def test_faults_are_rejected_and_logged_unless_chaos_is_enabled(fault, caplog):
    scene = FrontendHarness(chaos=False)
    assert scene.ask((1, CHAOS, fault)) == []
    [(_, status, text)] = scene.answers()
    assert status == REFUSED and b"chaos: true" in text
    assert f"chaos refused: {fault!r}" in caplog.text
    assert {record.name for record in caplog.records} == {"zraft.actors.frontend.handlers"}


def test_faults_of_links_and_disk_go_to_the_supervisor(scene):
    [(to, message)] = scene.ask((1, CHAOS, b'{"op": "disk", "full": true}'))
    assert (to, message) == ("supervisor", SetFaults(scene.actor.pending.last_token, {"disk": {"full": True}}))


BAD_FAULTS = {
    "half a surrogate pair": b'{"op": "kill-actor", "actor": "\\ud800"}',
    "negative": b'{"op": "kill-actor", "actor": "applier", "boundary": -1}',
    "fraction": b'{"op": "kill-actor", "actor": "applier", "boundary": 1.5}',
    "boolean": b'{"op": "kill-actor", "actor": "applier", "boundary": true}',
    "more than a message carries": b'{"op": "kill-actor", "actor": "applier", "boundary": 99999999999999999999}',
    "nested too deep": b"[" * 100_000,
}


@pytest.mark.parametrize("body", BAD_FAULTS.values(), ids=BAD_FAULTS)
def test_malformed_faults_are_rejected(scene, body):
    for _, message in scene.ask((1, CHAOS, body)):
        pack_bus("frontend", 1, 1, message)  # an encoding error would crash the frontend
        raise AssertionError(f"the fault was accepted: {message}")
    assert [status for _, status, _ in scene.answers()] == [INVALID]


# ---- status --------------------------------------------------------------------------------------------------------


def test_status_combines_the_reports_of_all_actors(scene):
    sent = scene.ask((1, STATUS, b""))
    token = max(scene.actor.statuses.queries)
    assert sent == [(name, StatusRequest(token)) for name in ("log_writer", "consensus", "supervisor")]
    scene.say("consensus", StatusResponse(token, {"role": "leader", "peer_undecodable": 2}))
    scene.say("log_writer", StatusResponse(token, {"log_writes": 5}))
    assert scene.answers() == []
    scene.say("supervisor", StatusResponse(token, {"actors": {}, "peer_dropped_in": 3}))
    [(number, status, body)] = scene.answers()
    report = json.loads(body)
    assert (number, status) == (1, OK)
    wanted = {"node": "n1", "version": "1.2", "pid": 99, "role": "leader", "log_writes": 5, "actors": {}, "dropped": 5}
    assert wanted.items() <= report.items()
    assert scene.actor.status()["client_pending"] == 0


def test_a_duplicate_status_report_counts_once(scene):
    scene.ask((1, STATUS, b""))
    response = StatusResponse(max(scene.actor.statuses.queries), {})
    for _ in range(3):
        scene.say("consensus", response)
    scene.say("supervisor", response)
    assert scene.answers() == []
    scene.say("log_writer", response)
    assert len(scene.answers()) == 1
    scene.say("log_writer", response)
    assert scene.answers() == []


def test_a_status_request_is_resent_to_a_restarted_actor(scene):
    scene.ask((1, STATUS, b""))
    token = max(scene.actor.statuses.queries)
    assert scene.restarted("consensus") == [("consensus", StatusRequest(token))]
    scene.say("consensus", StatusResponse(token, {"role": "follower"}))
    assert scene.restarted("consensus") == [], "consensus has already reported"
    for name in ("log_writer", "supervisor"):
        scene.say(name, StatusResponse(token, {}))
    assert json.loads(scene.answers()[0][2])["role"] == "follower"


def test_status_uses_a_short_timeout_for_the_log_writer(scene):
    scene.ask((1, STATUS, b""))
    token, asked_ms = max(scene.actor.statuses.queries), scene.context.now_ms()
    scene.say("supervisor", StatusResponse(token, {"actors": {}}))
    assert scene.actor.wakeup_ms == asked_ms + STATUS_TIMEOUT_MS, "consensus gets the full timeout"
    scene.say("consensus", StatusResponse(token, {"role": "follower"}))
    assert scene.answers() == []
    assert scene.actor.wakeup_ms == asked_ms + DISK_STATUS_TIMEOUT_MS
    scene.wake(scene.actor.wakeup_ms)
    [(number, status, body)] = scene.answers()
    assert (number, status, json.loads(body)["role"]) == (1, OK, "follower")
    assert (scene.actor.wakeup_ms, scene.actor.status()["client_pending"]) == (None, 0)
    scene.say("log_writer", StatusResponse(token, {"log_writes": 5}))
    assert scene.answers() == []


def test_each_status_request_has_its_own_timeout(scene):
    scene.ask((1, STATUS, b""))
    first, asked_ms = max(scene.actor.statuses.queries), scene.context.now_ms()
    scene.context.clock.now_ms += DISK_STATUS_TIMEOUT_MS - 1
    scene.ask((2, STATUS, b""))
    for token in (first, max(scene.actor.statuses.queries)):
        for name in ("consensus", "supervisor"):
            scene.say(name, StatusResponse(token, {}))
    for number, due_ms in ((1, asked_ms + DISK_STATUS_TIMEOUT_MS), (2, asked_ms + 2 * DISK_STATUS_TIMEOUT_MS - 1)):
        assert scene.actor.wakeup_ms == due_ms
        scene.wake(due_ms)
        assert [answered for answered, _, _ in scene.answers()] == [number]


def test_status_reports_latency_by_kind_and_outcome(scene):
    scene.ask((1, WRITE, b"a"), (2, WRITE, b"b"), (3, READ, b"c"))
    last = scene.actor.pending.last_token
    scene.context.clock.now_ms += 7
    scene.say("applier", Responses(((last - 2, OK, b""), (last - 1, OK, b""))))
    scene.context.clock.now_ms += 20
    scene.say("consensus", Responses(((last, ResponseStatus.BUSY, b""),)))
    requests = scene.actor.status()["requests"]
    assert {kind: list(outcomes) for kind, outcomes in requests.items()} == {"write": ["ok"], "read": ["busy"]}
    assert requests["write"]["ok"] == {"counts": [0, 0, 0, 2, *[0] * 10], "sum_ms": 14}
    assert requests["read"]["busy"]["sum_ms"] == 27


def test_status_counts_requests_and_dropped_frames(scene):
    scene.port.surplus_parts = 2
    scene.ask((1, WRITE, b""), (2, PING, b""), (3, 77, b""))
    scene.frames((A, b"bad"))
    assert scene.actor.status() == {
        "client_frames_in": 1,
        "client_dropped_in": 3,
        "client_requests": 3,
        "client_refused": 1,
        "client_pending": 1,
        "client_watches": 0,
        "client_forwarded": 0,
        "client_tunneled": 0,
        "client_surplus": 0,
        "requests": {},
        "refusals": dict.fromkeys(REASONS, 0) | {"invalid": 1},
        "backup_age_seconds": None,
    }


def test_rejections_by_any_actor_are_counted_by_reason():
    scene = FrontendHarness(chaos=False)
    scene.port.surplus_connections, scene.port.auth_failures = {B}, 9
    scene.ask((1, READ, b""), client=B)
    scene.ask((1, CLUSTER, b"another"), (2, READ, b""))
    scene.say("consensus", Endpoints((), 5))
    scene.ask((1, CLUSTER, b"another"), (2, READ, b""), (3, READ, b""))
    scene.ask((4, CHAOS, b""), (5, 77, b""))
    [(_, message)] = scene.ask((6, READ, b""), (7, READ, b""), (8, READ, b""))
    scene.say("consensus", Responses(tuple(zip(tokens_of(message), (NOT_LEADER, BUSY, OK), [b""] * 3, strict=True))))
    counts = {"surplus_connection": 1, "no_key": 9, "not_leader": 2, "other_cluster": 2, "refused": 1, "invalid": 1}
    assert scene.actor.status()["refusals"] == dict.fromkeys(REASONS, 0) | {**counts, "busy": 1}


def test_a_forwarded_command_is_counted_but_not_kept():
    scene = FrontendHarness()
    scene.ask((1, WRITE, bytes(1000)))
    (request,) = scene.actor.pending.by_token.values()
    limit = scene.actor.pending.limits[WRITE.limit]
    assert (request.body, limit.size_bytes) == (b"", 1000)
    scene.restarted("consensus")
    assert limit.size_bytes == 0
