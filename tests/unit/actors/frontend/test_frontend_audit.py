"""The audit log has every administrative request with its outcome, and accounts for every denial."""

import json
import logging

import pytest

from tests.unit.actors.frontend_harness import (
    CLUSTER,
    COMMAND,
    NOT_LEADER,
    OK,
    REFUSED,
    SNAPSHOT,
    TRANSFER,
    WRITE,
    FrontendHarness,
)
from zraft.auth import audit
from zraft.auth.connection import connection_of
from zraft.auth.files import AccessEntry, AccessList
from zraft.messages import AccessListUpdate, ClientRights, Responses, SnapshotRead, Stalled
from zraft.node.faults.state import parse_fault
from zraft.protocol.codec import Op, ResultCode, encode_result, pack_batch
from zraft.protocol.kinds import RequestKind, Role
from zraft.protocol.permissions import MARKER

CLIENTS = {
    "a" * 40: ClientRights("root", Role.ADMIN),
    "b" * 40: ClientRights("app1", Role.READ),
    "c" * 40: ClientRights("app2", Role.READ),
}
ROOT, APP1, APP2 = (connection_of(b"\0" + key[:4].encode(), f"{key}10.0.0.7") for key in CLIENTS)
UNKNOWN = "unknown (it may still take effect)"


@pytest.fixture
def scene(caplog):
    caplog.set_level(logging.INFO, audit.log.name)
    scene = FrontendHarness(auth=True)
    scene.say("authenticator", AccessListUpdate(CLIENTS))
    return scene


def respond(scene, status, body=b""):
    scene.say("consensus", Responses(tuple((token, status, body) for token in scene.actor.pending.by_token)))


@pytest.mark.parametrize("kind", RequestKind)
@pytest.mark.parametrize("cluster", [[], [(0, CLUSTER, b"another")]], ids=["this cluster", "another cluster"])
def test_exactly_the_administrative_requests_are_logged_with_an_outcome(scene, caplog, kind, cluster):
    scene.ask(*cluster, (1, kind, b""), client=ROOT)
    respond(scene, NOT_LEADER)
    assert ["root at 10.0.0.7" in line for line in caplog.messages] == [True, True] * (kind.role is Role.ADMIN)


@pytest.mark.parametrize(
    ("end", "outcome"),
    [
        (lambda scene: respond(scene, OK), "succeeded"),
        (lambda scene: respond(scene, REFUSED, b"n2\n\x1b is none"), r"failed (refused: 'n2\n\x1b is none')"),
        (lambda scene: respond(scene, NOT_LEADER, b"tcp://n2:1"), "redirected (this node is not the leader)"),
        (lambda scene: scene.disconnect_all(), "succeeded"),
        (lambda scene: scene.restarted("consensus"), UNKNOWN),
        (lambda scene: scene.say("authenticator", AccessListUpdate({})), UNKNOWN),
    ],
)
def test_the_outcome_repeats_the_request(scene, caplog, end, outcome):
    scene.ask((1, TRANSFER, b"n2\n%s"), client=ROOT)
    end(scene)
    assert caplog.messages == [
        r"audit: root at 10.0.0.7 requested a leadership transfer: 'n2\n%s'",
        rf"audit: outcome of a leadership transfer by root at 10.0.0.7: 'n2\n%s': {outcome}",
    ]


def test_a_request_that_is_not_admitted_has_an_outcome(scene, caplog):
    scene.say("supervisor", Stalled(("consensus",)))
    scene.ask((1, TRANSFER, b"n2"), client=ROOT)
    assert caplog.messages[-1].endswith("'n2': failed (busy: 'its consensus is stalled')")


@pytest.mark.parametrize("end", ["on_stop", "on_death"])
def test_a_frontend_that_ends_completes_the_log(scene, caplog, end):
    scene.ask((1, TRANSFER, b"n2"), client=ROOT)
    scene.ask(*[(number, WRITE, b"") for number in range(7)], client=APP1)
    state = dict(vars(scene.actor))
    getattr(scene.actor, end)()
    vars(scene.actor).update(state)  # for the check for leftovers
    assert "5 more refused" in caplog.messages[-2] and caplog.messages[-1].endswith(UNKNOWN)


def test_the_state_machine_decides_the_outcome_of_a_quota_change(scene, caplog):
    scene.ask((1, RequestKind.QUOTA, b'{"prefix": "a/", "bytes": 17}'), client=ROOT)
    respond(scene, OK, encode_result(ResultCode.BAD_COMMAND, "too many quotas"))
    assert caplog.messages[-1].endswith("failed (bad command: 'too many quotas')")


def test_each_compaction_in_a_batch_has_its_own_outcome(scene, caplog):
    batch = pack_batch(1, 1, 0, [(Op.FORGET, 93), (Op.SET, b"k", b"secret"), (Op.FORGET, 7)])
    scene.ask((1, COMMAND, batch), client=ROOT)
    results = encode_result(ResultCode.FUTURE, 41), encode_result(ResultCode.OK, 42), encode_result(ResultCode.OK)
    respond(scene, OK, encode_result(ResultCode.OK, results))
    outcomes = [line.partition("10.0.0.7: ")[2] for line in caplog.messages[2:]]
    assert outcomes == ["revision 93: failed (future: 41)", "revision 7: succeeded"]


def read_chunk(scene, offset, client=ROOT):
    ((_, read),) = scene.ask((1, SNAPSHOT, json.dumps({"index": 5, "offset": offset}).encode()), client=client)
    scene.say("snapshot_writer", SnapshotRead(read.reader, 5, offset, b"abc", 12))


@pytest.mark.parametrize("first_offset", [0, 3])
def test_a_backup_is_logged_as_a_whole_wherever_it_starts(scene, caplog, first_offset):
    for offset in range(first_offset, 12, 3):
        read_chunk(scene, offset)
    requested, started, ended = caplog.messages
    assert "requested a backup" in requested and started.endswith(": started") and ended.endswith(": succeeded")


def chaos(scene, status=OK, **fields):
    scene.actor.node.parse_fault = parse_fault
    scene.ask((1, RequestKind.CHAOS, json.dumps(fields).encode()), client=ROOT)
    respond(scene, status)


@pytest.mark.parametrize("first_id", [0, 7])
def test_a_trace_is_logged_once_however_it_starts(scene, caplog, first_id):
    for trace_id in (first_id, 7, 7):
        chaos(scene, op="trace", id=trace_id)
    requested, outcome = caplog.messages
    assert "requested a trace" in requested and outcome.endswith(": succeeded")


def test_a_trace_hides_no_other_request_of_its_connection(scene, caplog):
    chaos(scene, REFUSED, op="trace", id=7)
    chaos(scene, op="trace", id=7)
    chaos(scene, op="trace", id=0)
    chaos(scene, op="heal", id=7)
    scene.ask((1, RequestKind.CHAOS, b'["trace"]'), client=ROOT)
    assert sum(" requested " in line for line in caplog.messages) == 5


def test_abandoned_backups_are_forgotten(scene, caplog):
    read_chunk(scene, 0)
    for number in range(audit.MAX_BACKUPS):
        read_chunk(scene, 0, client=bytes([0, number]) + ROOT[2:].replace(b"aaa", b"xyz", 1))
    caplog.clear()
    read_chunk(scene, 3)
    assert "requested a backup" in caplog.messages[0]


@pytest.mark.parametrize(
    ("kind", "body", "attempt"),
    [
        (RequestKind.MEMBERS, b'{"remove": "n2"}\n', r"""a configuration change: '{"remove": "n2"}\n'"""),
        (SNAPSHOT, b"{}", "a backup: '{}'"),
        (COMMAND, pack_batch(1, 1, 0, [(Op.SET, b"k", b"secret")]), "a write"),
        (COMMAND, pack_batch(1, 1, 0, [(Op.SET, b"k", b"secret"), (Op.FORGET, 7)]), "history compaction: revision 7"),
        (RequestKind.READ, MARKER + b"secret", "a read"),
        (RequestKind.STREAM, MARKER, "a watch"),
        (RequestKind.PING, MARKER, "the node's status"),
        (99, b"secret", "an unknown operation"),
    ],
)
def test_a_denial_names_the_attempt_but_no_value(scene, caplog, kind, body, attempt):
    scene.ask((1, kind, body), client=APP1)
    (line,) = caplog.messages
    assert line.startswith("refused app1 at 10.0.0.7: ") and line.endswith(f"; requested {attempt}")


def test_a_denial_shows_only_the_start_of_long_arguments(scene, caplog):
    scene.ask((1, TRANSFER, b"n" * 100_000), client=APP1)
    assert caplog.messages[0].endswith(f"a leadership transfer: '{'n' * 8_192}'... (100000 bytes)")


def test_a_client_cannot_hide_an_attempt_among_its_other_denials(scene, caplog):
    scene.ask((1, WRITE, b""), (1, TRANSFER, b"n2"), (1, SNAPSHOT, b""), (1, WRITE, b""), client=APP1)
    attempts = [line.partition("; requested ")[2] for line in caplog.messages]
    assert attempts == ["a write", "a leadership transfer: 'n2'", "a backup: ''"]


def test_omitted_denials_are_counted_for_each_client_without_a_further_request(scene, caplog):
    for client, count in ((APP1, 13), (APP2, 4)):
        scene.ask(*[(number, WRITE, b"") for number in range(count)], client=client)
    for _ in range(2):  # the first timer reports the counts, and the second forgets the clients
        scene.wake(scene.actor.wakeup_ms)
    assert [(line.split()[1], line.partition("(")[2]) for line in caplog.messages] == [
        ("app1", ""),
        ("app2", ""),
        ("app1", "11 more refused since the last message)"),
        ("app2", "2 more refused since the last message)"),
    ]
    assert scene.actor.wakeup_ms is None and {record.name for record in caplog.records} == {audit.log.name}


def test_a_new_access_list_says_who_gained_or_lost_what(caplog):
    caplog.set_level(logging.INFO, audit.log.name)
    web, job, same = AccessEntry("web", Role.READ), AccessEntry("job", Role.WRITE), AccessEntry("ops", Role.ADMIN)
    before = AccessList("", {"K1": web, "K2": job, "K3": same}, old_keys={"K0": "K3"})
    changed = AccessEntry("web", Role.WRITE, (b"a\n",), (b"b/",))
    audit.log_access_changes(before, AccessList("", {"K1": changed, "K4": job, "K3": same}, old_keys={"K2": "K4"}))
    assert caplog.messages == [
        "audit: ops lost access: admin, with the key K0",
        "audit: web lost access: read, with the key K1",
        "audit: job gained access: write, with the key K4",
        "audit: web gained access: write prefix=a%0A read-prefix=b/, with the key K1",
    ]
